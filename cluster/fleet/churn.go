package fleet

import (
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Moves terminate only while the capacities are stable. If other programs keep filling and emptying a drive, replicas
// move back and forth, and each of those resyncs looks like progress. So the leader counts how often a replica leaves
// the same chunkserver during one series of moves. A change among the chunkservers starts a new series.

const (
	// seriesGap is the time without any move that ends a series.
	seriesGap = 10 * time.Minute
	// churnLinger is how long churn is reported after the last move.
	churnLinger = time.Minute
	// churnDepartures is the number of departures from which a replica counts as moving back and forth. Two occur in
	// an ordinary rebalancing, if several drives join at once.
	churnDepartures = 4
)

// churn tracks the current series of moves.
type churn struct {
	active     time.Time      // when a copyset last had a member too many
	departures map[copyID]int // of in-sync replicas, without those that an operator or a lack of space has caused
}

// isMoving reports whether a copyset has a member too many.
func (o *outlook) isMoving(config chunk.Copyset) bool { return len(config.Members) > o.wanted(config) }

// recordDepartures counts the replicas that leave their chunkservers in the change to copysets.
func (f *Fleet) recordDepartures(now time.Time, copysets []chunk.Copyset) {
	o, c := outlook{spans: f.spans}, &f.churn
	moving := false
	for _, before := range f.copysets[:min(len(f.copysets), len(copysets))] {
		if !o.isMoving(before) {
			continue
		}
		moving = true

		for _, m := range before.Members {
			leaves := m.State == chunk.InSync && copysets[before.ID].Member(m.Chunkserver) == nil
			seen := f.last.chunkservers[m.Chunkserver]
			forced := seen.draining || seen.space >= marginal || seen.class != o.span(before.ID).class
			if id := (copyID{before.ID, m.Chunkserver}); leaves && !forced {
				set(&c.departures, id, c.departures[id]+1)
			}
		}
	}

	if moving {
		c.active = now
	} else if now.Sub(c.active) > seriesGap {
		c.departures = nil
	}
}

// churning returns, for each chunkserver, the number of replicas that have left it repeatedly in the current series.
func (f *Fleet) churning(now time.Time) (replicas map[chunk.ChunkserverID]int) {
	o := outlook{spans: f.spans}
	if now.Sub(f.churn.active) > churnLinger && !slices.ContainsFunc(f.copysets, o.isMoving) {
		return nil
	}

	for replica, n := range f.churn.departures {
		if n >= churnDepartures {
			set(&replicas, replica.id, replicas[replica.id]+1)
		}
	}
	return replicas
}
