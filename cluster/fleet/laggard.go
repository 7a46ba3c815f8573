package fleet

import (
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A drive that hangs, or takes seconds for each flush, still sends heartbeats. It never counts as down, but each of its
// resyncs fails. This file decides when the leader stops retrying such a member, and rebuilds the replica elsewhere.
//
// The leader adds up the time for which a member is out and waits for its backoff. The time of a resync does not count,
// so a long resync that advances is never a reason for a replacement. When the sum reaches the limit, the backoff ends
// early, because the drive may have recovered. If the drive then lags again, the member is a laggard, and is replaced.
// A drive that is stalled at that moment has not recovered, so it gets no such last try.
//
// The sums are not in the metadata, so a new leader counts from zero.

// newcomerPatience is the limit for a member that has never been in sync, unless Config.ReplaceAfter is shorter.
// Its copyset has already waited for the previous member, and there is no complete replica that is worth waiting for.
const newcomerPatience = 2 * time.Minute

// A lag is the record of a member that is not in sync.
type lag struct {
	newcomer   bool          // it has never been in sync
	waited     time.Duration // in all its backoffs together
	hadLastTry bool          // its backoff was ended early
}

// recordNewcomers notes the members that join in the next configurations.
func (f *Fleet) recordNewcomers(next []chunk.Copyset) {
	for _, config := range next {
		for _, m := range config.Members {
			if f.copysets[config.ID].Member(m.Chunkserver) == nil {
				set(&f.lags, copyID{config.ID, m.Chunkserver}, lag{newcomer: true})
			}
		}
	}
}

// laggards updates the records of lag, and returns the members that are due to be replaced.
func (f *Fleet) laggards(now time.Time) (laggards map[copyID]bool) {
	elapsed := f.Silent(now, f.lagsSeen)
	f.lagsSeen = now

	maps.DeleteFunc(f.lags, func(c copyID, _ lag) bool {
		m := f.copysets[c.copyset].Member(c.id)
		return m == nil || m.State == chunk.InSync
	})

	for _, c := range f.backedOff(now) {
		l := f.lags[c]
		l.waited += elapsed
		isStalled := f.sessions[c.id].disk.stall(now) >= stalled
		switch {
		case l.waited < f.lagLimit(l), f.maintenanceLeft(now, c.id) > 0:
		case !l.hadLastTry && !isStalled:
			l.hadLastTry = true
			f.backoffs[c.id] = f.backoffs[c.id].endBy(now)
		default:
			set(&laggards, c, true)
		}
		set(&f.lags, c, l)
	}
	return laggards
}

// backedOff returns the out members whose chunkservers are present, but in backoff because they have lagged.
func (f *Fleet) backedOff(now time.Time) (members []copyID) {
	waits := func(id chunk.ChunkserverID) bool {
		return now.Before(f.backoffs[id].ends) && f.standing(now, id) == present
	}

	for _, config := range f.copysets {
		for _, m := range config.Members {
			if m.State == chunk.Out && waits(m.Chunkserver) {
				members = append(members, copyID{config.ID, m.Chunkserver})
			}
		}
	}
	return members
}

// lagLimit returns how long lag may keep a member out.
func (f *Fleet) lagLimit(l lag) time.Duration {
	if l.newcomer {
		return min(newcomerPatience, f.cfg.ReplaceAfter)
	}
	return f.cfg.ReplaceAfter
}

// reliableCandidates returns the chunkservers that may replace a laggard. The laggard may still recover, so it is not
// given up for a drive whose resync is likely to fail too.
func (p *placement) reliableCandidates(config chunk.Copyset) []*disk {
	return slices.DeleteFunc(slices.Clone(p.candidates(config)), func(d *disk) bool {
		return d.trust != keepsUp || p.refuses(d.id, config.ID)
	})
}

// besideLaggard reports whether a chunkserver is on the machine of one of a copyset's laggards. The cause of the lag
// may be a part that they share, such as a controller or a journal device.
func (p *placement) besideLaggard(config chunk.Copyset, d *disk) bool {
	return slices.ContainsFunc(config.Members, func(m chunk.Member) bool {
		return p.laggards[copyID{config.ID, m.Chunkserver}] && p.chunkservers[m.Chunkserver].host == d.host
	})
}
