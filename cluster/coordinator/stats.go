package coordinator

import (
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
)

// Stats holds the cluster metrics that the leader knows.
type Stats struct {
	Present, Absent int // chunkservers with and without recent heartbeats
	Draining        int // chunkservers being drained
	Full            int // chunkservers that are in their margin, or accept no new data
	Gateways        int // connected gateways

	Copysets int
	Lacking  int                       // degraded copysets
	Copies   map[chunk.MemberState]int // replicas by state

	Writers, Readers int // writable and read-only attachments

	Pairs      int           // pairs of reservations
	OldestPair time.Duration // age of the oldest
	Handovers  uint64        // the most that any one has had

	Late int // volumes with an overdue scheduled snapshot

	StaleBackups, MissingBackups int // volumes whose next or first backup is overdue

	Promised uint64            // provisioned bytes of all volumes; 0 if unknown
	Taken    map[string]uint64 // used bytes by user, counting one replica; nil if unknown

	Flatten, Purge Jobs

	KeyRetention time.Duration // see fsm.State.ReceiptRetention
}

// Jobs counts the background jobs of one kind.
type Jobs struct {
	Volumes int   // volumes with a pending or running job
	Left    int64 // chunks remaining in running jobs
	Done    int64 // chunks completed in this term
}

// Stats returns the cluster metrics. It fails unless this server is the leader.
func (c *Coordinator) Stats() (Stats, error) {
	l, err := c.current()
	if err != nil {
		return Stats{}, err
	}
	taken, _ := c.Taken()
	s := Stats{Taken: taken, Copies: make(map[chunk.MemberState]int), Flatten: l.chunkJobs.flattened.jobs(), Purge: l.chunkJobs.purged.jobs(), Gateways: l.gateways.connected()}
	cs := l.chunkservers
	cs.mu.Lock()
	for _, seen := range cs.fleet.Presences(time.Now()) {
		if seen.Present {
			s.Present++
		} else {
			s.Absent++
		}
		if seen.Draining {
			s.Draining++
		}
		if seen.Present && outOfSpace(seen.Session) {
			s.Full++
		}
	}
	s.Copysets, s.Lacking = len(cs.fleet.Orphans()), len(cs.fleet.Orphans())+cs.fleet.Lacking()
	for _, set := range cs.fleet.Copysets() {
		s.Copysets += min(1, len(set.Members))
		for _, m := range set.Members {
			s.Copies[m.State]++
		}
	}
	cs.mu.Unlock()
	err = l.node.ReadLocal(func(state *fsm.State) error {
		s.KeyRetention = state.ReceiptRetention()
		s.Promised = state.Provisioned()
		s.Late = len(state.Late(now(), l.chunkservers.clock()))
		gaps := state.BackupGaps(now())
		s.StaleBackups, s.MissingBackups = len(gaps.Stale), len(gaps.Missing)
		s.Flatten.Volumes, s.Purge.Volumes = state.Jobs()
		s.Writers, s.Readers = state.Attached()
		for _, pair := range state.Pairs() {
			s.Pairs++
			s.OldestPair = max(s.OldestPair, time.Since(time.UnixMicro(int64(max(pair[0].Time, pair[1].Time)))))
			s.Handovers = max(s.Handovers, pair[0].Handovers+pair[1].Handovers)
		}
		return nil
	})
	return s, err
}

// outOfSpace is [cluster.Presence.OutOfSpace].
func outOfSpace(s *fleet.Session) bool {
	return s.Sign.Full || s.Sign.Free < s.Sign.Margin
}

func (w *workload) jobs() Jobs { return Jobs{Left: w.left.Load(), Done: w.done.Load()} }
