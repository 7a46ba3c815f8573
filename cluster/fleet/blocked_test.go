package fleet_test

import (
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
)

const (
	unblocked promise = "if a current replica, the leader and room for a second replica are reachable, writes resume within unblockedWithin"
	untouched promise = "a current member is neither resynced nor removed while another member can become the second"
)

// unblockedWithin is below the shortest replaceAfter of any world. It has two lulls and a backoff.
const unblockedWithin = 90 * time.Second

// checkUnblocked checks that a copyset answers if some current replica could resync a second one.
func (w *world) checkUnblocked(config chunk.Copyset) {
	within := unblockedWithin + w.rebuildTime()
	if w.now-w.disturbed < within || w.recovering > 0 || config.WriteMinimum() == 1 {
		return
	}
	works := func(cs *chunkserver) bool {
		return cs != nil && cs.up && cs.frozen <= w.now && cs.slow == 0 && cs.session != nil && w.talks(cs.index, theLeader)
	}
	for _, m := range config.Members {
		if cs := w.byID(m.Chunkserver); cs != nil && cs.slow > 0 && cs.slow != hanging {
			return // a disk that is slow, but makes progress, may be waited for
		}
	}
	pool, _ := w.poolOf(config.ID)
	for _, m := range config.Members {
		holder := w.byID(m.Chunkserver)
		if m.State != chunk.InSync && !m.Current || !works(holder) || holder.rotten() {
			continue
		}
		for _, cs := range w.chunkservers {
			known, err := w.state.State().Chunkserver(cs.id)
			eligible := config.Member(cs.id) != nil || err == nil && !known.Draining && cs.class == pool.Class
			if cs != holder && eligible && works(cs) && w.talks(holder.index, cs.index) && cs.spare() > holder.used() {
				needless := func() bool { return cs.spare() > holder.used() && w.overdue(config.ID, within) != nil }
				w.lasts(resumed, needless, func() { // a purge may only just have made the room
					w.answersAs(unblocked, w.configs()[config.ID], within, "a current replica reaches a drive with room")
				})
			}
		}
	}
}

// rebuildTime returns how long the rebuild limit may delay the resyncs of all copysets onto one drive.
func (w *world) rebuildTime() (sum time.Duration) {
	for _, cs := range w.chunkservers {
		sum = max(sum, time.Duration(cs.used())*w.partTime)
	}
	return sum
}

// checkStaysCurrent checks that a decision ends the mark of a current member only if writes are then
// permitted, another member has completed a resync, or no other is syncing.
func (l *leader) checkStaysCurrent(before, next chunk.Copyset) {
	seen := l.fleet.Presences(l.time())
	for _, m := range before.Members {
		after := next.Member(m.Chunkserver)
		if !m.Current || after != nil && (after.Current || after.State == chunk.InSync) || l.w.doubtful != nil || l.w.forgot(m.Chunkserver) {
			continue
		}
		otherSyncs := slices.ContainsFunc(next.Members, func(o chunk.Member) bool {
			return o.State == chunk.Syncing && !o.Current && o.Chunkserver != m.Chunkserver && seen[o.Chunkserver].Present && len(seen[o.Chunkserver].Unreachable) == 0
		})
		if len(fleet.InSync(next)) < next.WriteMinimum() && next.Primary == before.Primary && (after == nil || otherSyncs) {
			l.w.fail(untouched, "copyset %d is to be %s after %s", next.ID, shown(next), shown(before))
		}
	}
}

// beginBlocked starts three machines with one drive each. The third misses writes, and the second dies
// under load. The third then returns, and its resyncs are slow.
func (w *world) beginBlocked() (first, second, third *chunkserver) {
	first, second, third = w.beginDegraded()
	second.die()
	w.resyncSlowly(third)
	return first, second, third
}

// beginDegraded starts three machines with one drive each. The third dies, and misses writes.
func (w *world) beginDegraded() (first, second, third *chunkserver) {
	w.beginOn(3, 4, 3, 1)
	w.chunkservers[2].die()
	w.load(10*time.Second, nil)
	return w.chunkservers[0], w.chunkservers[1], w.chunkservers[2]
}

// resyncSlowly starts a chunkserver, and waits until its resyncs have begun. They last for hours.
func (w *world) resyncSlowly(cs *chunkserver) {
	w.partTime = time.Hour
	cs.start()
	w.all(30*time.Second, "start a resync", func(config chunk.Copyset) bool { return config.Member(cs.id).State == chunk.Syncing })
}

// all fails unless every copyset gets into a state within a time.
func (w *world) all(within time.Duration, what string, so func(chunk.Copyset) bool) {
	not := func(config chunk.Copyset) bool { return !so(config) }
	if !w.load(within, func() bool { return !slices.ContainsFunc(w.configs(), not) }) {
		config := w.configs()[slices.IndexFunc(w.configs(), not)]
		w.fail(unblocked, "copyset %d does not %s within %v: %s", config.ID, what, within, shown(config))
	}
}

func writable(config chunk.Copyset) bool { return len(fleet.InSync(config)) >= fsm.MinInSync }

// endRebuildLimit lifts the limit, and restarts a chunkserver whose resyncs wait for it.
func (w *world) endRebuildLimit(cs *chunkserver) {
	w.partTime, cs.pacedUntil = 0, 0
	cs.die()
	cs.start()
}

// recoverAll starts all chunkservers, and checks their replicas in the end.
func (w *world) recoverAll() {
	for _, cs := range w.chunkservers {
		cs.start()
	}
	w.calm()
}

// The only in-sync member dies during the resync, and the one that was taken out for it returns.
func TestBlockedContinuesFromCurrent(t *testing.T) {
	scenario(t, 8, func(w *world) {
		first, second, third := w.beginBlocked()
		purged := w.tally.Purged
		w.tidyUp() // fences all writers, and deletes their volumes
		w.load(time.Minute, nil)
		if w.tally.Purged == purged {
			w.fail(relieved, "the only in-sync member has purged nothing")
		}
		first.die()
		second.start()
		w.endRebuildLimit(third)
		w.all(time.Minute, "accept writes", writable)
		for id, d := range first.disks {
			for volume, token := range d.tokens {
				if got := second.disks[id].tokens[volume]; got.Attachment < token.Attachment {
					w.fail(fenced, "copyset %d continues with the token %v of volume %d, after the fence %v", id, got, volume, token)
				}
			}
		}
		w.recoverAll()
	})
}

// A syncing member and an in-sync one die together, and only the syncing one returns. The primary reports it as
// lagging for as long as the configuration names its old process.
func TestBlockedResyncsRestartedMember(t *testing.T) {
	scenario(t, 8, func(w *world) {
		_, second, third := w.beginDegraded()
		w.resyncSlowly(third)
		w.load(time.Second, nil)
		second.die()
		third.die()
		w.load(30*time.Second, nil)
		w.endRebuildLimit(third)
		w.all(time.Minute, "accept writes", func(config chunk.Copyset) bool { return config.Member(third.id).State == chunk.InSync })
		w.recoverAll()
	})
}

// The member that was taken out returns long before the resync would end.
func TestBlockedCatchesUp(t *testing.T) {
	scenario(t, 8, func(w *world) {
		_, second, third := w.beginBlocked()
		second.start()
		w.all(5*time.Second, "accept writes", func(config chunk.Copyset) bool {
			return writable(config) || slices.ContainsFunc(w.byID(config.Primary).cores[config.ID].core.Report().Diverged, func(id chunk.ChunkserverID) bool { return id == second.id })
		})
		w.endRebuildLimit(third)
		w.recoverAll()
	})
}

// The only other member has lagged so often that its backoff is minutes long.
func TestBlockedEndsBackoff(t *testing.T) {
	scenario(t, 4, func(w *world) {
		w.beginOn(3, 4, 3, 1)
		second, third := w.chunkservers[1], w.chunkservers[2]
		is := func(state chunk.MemberState) func(chunk.Copyset) bool {
			return func(config chunk.Copyset) bool { return config.Member(third.id).State == state }
		}
		for range 6 {
			third.slow = 0
			w.all(10*time.Minute, "resync the third member", is(chunk.InSync))
			third.slow = hanging
			w.all(5*time.Minute, "drop the third member", is(chunk.Out))
		}
		w.load(20*time.Second, nil)

		second.die()
		third.slow = 0
		w.endRebuildLimit(third)
		w.all(30*time.Second, "start a resync", func(config chunk.Copyset) bool { return config.Member(third.id).State != chunk.Out })
		w.all(time.Minute, "accept writes", writable)
		w.recoverAll()
	})
}

// One member dies after the resync of another was rejected for lack of space. Deleting data must unblock writes.
func TestBlockedFreesSpace(t *testing.T) {
	scenario(t, 4, func(w *world) {
		w.beginOn(3, 1, 3, 1)
		second, third := w.chunkservers[1], w.chunkservers[2]
		third.die()
		third.space = 1 // less than the data, whatever the clients trim
		w.load(time.Minute, nil)
		third.start()
		w.load(time.Minute, nil)
		second.die()
		w.run(w.now+time.Minute, nil)
		if config := w.configs()[0]; config.Member(third.id).State != chunk.Out || !config.Member(second.id).Current {
			w.fail(relieved, "copyset 0 is %s", shown(config))
		}
		third.space = 2
		w.tidyUp()
		w.all(time.Minute, "accept writes", func(config chunk.Copyset) bool { return config.Member(third.id).State == chunk.InSync })
	})
}

// Two members cannot reach each other, so the third is their primary. Its disk then hangs.
func TestBlockedByHungPrimary(t *testing.T) {
	scenario(t, 4, func(w *world) {
		w.beginOn(3, 1, 4, 1)
		w.load(time.Minute, nil)
		members := w.configs()[0].Members
		first, second, third := w.byID(members[0].Chunkserver), w.byID(members[1].Chunkserver), w.byID(members[2].Chunkserver)
		cut := way{first.index, second.index}
		w.cuts[cut]++
		w.disturb()
		w.all(time.Minute, "change its primary", func(config chunk.Copyset) bool { return config.Primary == third.id })
		third.slow = hanging
		w.all(time.Minute, "accept writes", func(config chunk.Copyset) bool { return config.Primary != third.id && writable(config) })
	})
}

// A member dies just as the resync of a slow disk begins. The primary then never starts its epoch, and reports
// that disk as lagging even after it has recovered.
func TestBlockedResyncsRecoveredMember(t *testing.T) {
	scenario(t, 4, func(w *world) {
		_, second, third := w.beginDegraded()
		third.slow = 6 * time.Second
		third.start()
		w.run(w.now+time.Minute, func() bool { return w.configs()[0].Member(third.id).State == chunk.Syncing })
		w.run(w.now+300*time.Millisecond, nil)
		second.die()
		w.load(time.Minute, nil)
		third.slow = 0
		w.all(unblockedWithin, "accept writes", func(config chunk.Copyset) bool { return config.Member(third.id).State == chunk.InSync })
		w.recoverAll()
	})
}
