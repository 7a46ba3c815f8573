package fleet_test

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

const (
	undoable promise = "a restore that was never accepted overwrites no later write"
	final    promise = "an accepted restore stays final"
	patience promise = "only a declared loss ends the wait for drives that may have the latest writes"
)

// stopWriters ends all writers, as a restore does.
func (w *world) stopWriters() {
	for _, v := range w.volumes {
		v.losing = true
		v.ages++
		for _, c := range v.clients {
			c.rest()
			c.ended, c.settled, c.strays = c.written, false, false
		}
	}
}

// restoreUnaccepted restores some commands while only the given chunkservers run. The operator declares the lost ones
// lost, and does nothing else. The volumes get fences, but no writers.
func (w *world) restoreUnaccepted(source []fsm.Command, running, lost []*chunkserver) {
	w.stopWriters()
	w.depose(time.Second)
	for _, cs := range w.chunkservers {
		cs.die()
	}

	w.state.Undo()
	w.log, w.bereft, w.strange = nil, true, true
	for _, c := range source {
		w.apply(c) // as then, refusals too
	}
	state := w.state.State()
	w.revive(fsm.Revive{Time: state.Renewal(uint64(w.time().UnixMicro()), w.rng.Uint64()), Chunkservers: len(state.Chunkservers()), Restore: true})
	w.tally.Restored++
	w.giveUp(lost)

	for _, cs := range running {
		cs.start()
	}
	for _, v := range w.volumes {
		v.attachment++
		v.fencing.submit(chunk.Op{Kind: chunk.OpFence, Ref: v.ref, Token: chunk.Token{Attachment: v.attachment}}, func() {})
	}
	w.run(w.now+resumed, nil)
}

// giveUp stops chunkservers, and removes them as lost.
func (w *world) giveUp(lost []*chunkserver) {
	for _, cs := range lost {
		cs.die()
		w.must(fsm.RemoveChunkserver{Chunkserver: cs.id, Lost: true})
	}
}

// accept accepts the restore, and lets the clients read and write for a while.
func (w *world) accept() {
	w.must(fsm.AcceptRestoredAccess{})
	for _, v := range w.volumes {
		v.losing = false
		v.lose()
	}
	w.load(time.Minute, nil)
}

// acceptLosses makes the clients expect what a chunkserver has.
func (w *world) acceptLosses(kept *chunkserver) {
	for _, c := range w.clients {
		c.certain, c.void = c.shownBy(kept.disks[c.copyset]).id, 0
	}
}

// expectInSync checks that all copysets have resumed, and that their in-sync members have what the clients expect.
func (w *world) expectInSync(p promise, exactly bool) {
	if w.seeking() {
		w.fail(p, "the copysets still wait: %s", w.leader.puzzle)
	}
	for _, c := range w.clients {
		for _, m := range w.configs()[c.copyset].Members {
			found := c.shownBy(w.byID(m.Chunkserver).disks[c.copyset]).id
			differs := found < c.certain || exactly && found != c.certain
			if m.State == chunk.InSync && differs {
				w.fail(p, "chunkserver %d has write %d in block %d of copyset %d, and not %d", m.Chunkserver, found, c.block, c.copyset, c.certain)
			}
		}
	}
}

// twoSides is a cluster of three drives, of which one has missed the last writes.
type twoSides struct {
	older, newer []fsm.Command // the metadata from before and after those writes
	stale, fresh []*chunkserver
}

func (w *world) beginTwoSides() (s twoSides) {
	w.beginOn(3, 1<<w.rng.IntN(3), 3, 1)
	for _, v := range w.volumes {
		v.ages++
	}
	s.older = slices.Clone(w.log)

	i := w.rng.IntN(3)
	s.stale, s.fresh = w.chunkservers[i:i+1], slices.Delete(slices.Clone(w.chunkservers), i, i+1)
	s.stale[0].die()
	w.load(time.Minute, nil)
	s.newer = slices.Clone(w.log)

	if !slices.ContainsFunc(w.clients, func(c *client) bool { return c.shownBy(s.stale[0].disks[c.copyset]).id < c.certain }) {
		w.fail(undoable, "the stale drive has missed no write")
	}
	return s
}

func (s twoSides) source(w *world) []fsm.Command {
	return [][]fsm.Command{s.older, s.newer}[w.rng.IntN(2)]
}

// The operator declares the fresh drives lost, in one or more restores. They return before any acceptance. Other drives
// may have copied the stale one by then.
func TestRestoreAgainPrefersReturnedDrives(t *testing.T) {
	scenario(t, 40, func(w *world) {
		s := w.beginTwoSides()
		for range 1 + w.rng.IntN(3) {
			w.restoreUnaccepted(s.source(w), s.stale, s.fresh)
			if w.seeking() {
				w.fail(undoable, "nothing can be read before the acceptance: %s", w.leader.puzzle)
			}
		}
		for machine := range w.rng.IntN(3) {
			w.newChunkserver(3 + machine).start()
			w.run(w.now+time.Minute, nil)
		}

		for range 1 + w.rng.IntN(2) {
			w.restoreUnaccepted(s.source(w), w.chunkservers, nil)
			w.expectInSync(undoable, false)
		}
		w.accept()
		w.confirmRestore()
		w.calm()
	})
}

// The drive that was declared lost is the stale one, so its return changes nothing.
func TestRestoreAgainIgnoresStaleReturnedDrive(t *testing.T) {
	scenario(t, 8, func(w *world) {
		s := w.beginTwoSides()
		w.restoreUnaccepted(s.source(w), s.fresh, s.stale)
		w.restoreUnaccepted(s.source(w), w.chunkservers, nil)
		w.expectInSync(undoable, false)
	})
}

// The first restore is accepted. The second learns that from its source, or from a write to any one copyset.
func TestRestoreAgainKeepsAcceptedLoss(t *testing.T) {
	scenario(t, 20, func(w *world) {
		s := w.beginTwoSides()
		w.restoreUnaccepted(s.older, s.stale, s.fresh)
		w.acceptLosses(s.stale[0])

		source := s.newer
		if isKnown := w.rng.IntN(2) == 0; isKnown {
			w.must(fsm.AcceptRestoredAccess{})
			source = slices.Clone(w.log)
		} else {
			all := w.volumes
			w.volumes = all[:1]
			w.accept()
			w.volumes = all
			w.stopWriters()
			w.run(w.now+resumed, nil)
			w.acceptLosses(s.stale[0])
		}

		w.restoreUnaccepted(source, w.chunkservers, nil)
		w.expectInSync(final, true)
	})
}

// After an accepted restore, the operator looks at the returned drives with a restore of their own, and does not accept it.
// That restore knows nothing of the first, so its epochs are only minutes later.
func TestRestoreAgainKeepsWritesAfterALookAtReturnedDrives(t *testing.T) {
	scenario(t, 12, func(w *world) {
		s := w.beginTwoSides()
		w.restoreUnaccepted(s.older, s.stale, s.fresh)
		w.acceptLosses(s.stale[0])
		w.accept()
		w.stopWriters()
		w.run(w.now+resumed, nil)
		w.acceptLosses(s.stale[0])

		w.restoreUnaccepted(s.source(w), s.fresh, s.stale)
		w.restoreUnaccepted(s.source(w), w.chunkservers, nil)
		w.expectInSync(final, true)
	})
}

// Each side has had an accepted restore with writes, so neither may overwrite the other.
func TestRestoreAgainAsksAfterTwoAcceptances(t *testing.T) {
	scenario(t, 8, func(w *world) {
		s := w.beginTwoSides()
		for _, sides := range [][2][]*chunkserver{{s.stale, s.fresh}, {s.fresh, s.stale}} {
			running, lost := sides[0], sides[1]
			w.restoreUnaccepted(s.older, running, lost)
			for machine := range 3 - len(running) { // a write needs two replicas
				w.newChunkserver(len(w.chunkservers) + machine).start()
			}
			w.acceptLosses(running[0])
			w.accept()
		}

		w.restoreUnaccepted(s.older, slices.Concat(s.stale, s.fresh), nil)
		fork := w.leader.fleet.Fork()
		if fork == nil || len(fork.Resumed) != len(s.fresh) || len(fork.Returned) != len(s.stale) {
			w.fail(final, "the leader sees the fork %v, and the copysets are %v", fork, w.configs())
		}

		w.giveUp(s.stale)
		w.run(w.now+resumed, nil)
		w.expectInSync(final, false)
	})
}

// The source of the second restore is the first one, which has forgotten the returned drives. They may connect last.
func TestRestoreAgainFromTheFirstRestore(t *testing.T) {
	scenario(t, 12, func(w *world) {
		s := w.beginTwoSides()
		w.restoreUnaccepted(s.source(w), s.stale, s.fresh)
		w.restoreUnaccepted(slices.Clone(w.log), s.stale, nil)
		for _, cs := range s.fresh {
			cs.start()
			w.run(w.now+resumed, nil)
		}
		w.expectInSync(undoable, false)
	})
}

// Chunkservers of 0.14.0 record nothing about restores. The copysets wait, no drive changes, and each of doctor's choices works.
// The operator may have looked at the returned drives with a restore of their own.
func TestRestoreAgainAsksWithoutEvidence(t *testing.T) {
	scenario(t, 12, func(w *world) {
		s := w.beginTwoSides()
		w.unrecording = s.stale
		w.restoreUnaccepted(s.older, s.stale, s.fresh)
		if looks := w.rng.IntN(2) == 0; looks {
			w.restoreUnaccepted(s.older, s.fresh, s.stale)
		} else {
			w.unrecording = w.chunkservers
		}
		before := w.stored()

		w.restoreUnaccepted(s.source(w), w.chunkservers, nil)
		w.must(fsm.AcceptRestoredAccess{})
		w.run(w.now+2*w.replaceAfter, nil)
		if len(w.leader.fleet.Orphans()) != len(w.inUse()) || !maps.Equal(before, w.stored()) {
			w.fail(undoable, "the copysets are %v, and the drives have gone from %v to %v", w.configs(), before, w.stored())
		}

		choice := []doctor.Case{doctor.Written, doctor.Unwritten}[w.rng.IntN(2)]
		if choice == doctor.Written {
			w.acceptLosses(s.stale[0])
		}
		for _, f := range w.examine() {
			for _, a := range f.Actions {
				if a.If == choice && a.GivesUp {
					w.giveUp(w.named(a))
				}
			}
		}
		w.run(w.now+resumed, nil)
		w.expectInSync(helpful, choice == doctor.Written)
	})
}

// reported returns what a chunkserver tells the leader of a resumption.
func (cs *chunkserver) reported(r ancestry.Resumption) ancestry.Resumption {
	if slices.Contains(cs.w.unrecording, cs) {
		return ancestry.Resumption{}
	}
	return r
}

// stored returns the promise and the last LSN of each replica.
func (w *world) stored() map[storedReplica]chunk.Position {
	stored := make(map[storedReplica]chunk.Position)
	for _, cs := range w.chunkservers {
		for id, d := range cs.disks {
			stored[storedReplica{cs.store, chunk.CopysetID(id)}] = chunk.Position{Epoch: d.promised, LSN: d.last}
		}
	}
	return stored
}

// The replicas have moved to drives that the backup does not know, while an old drive was down.
func TestRestoreWaitsForNewerDrivesAfterAcceptance(t *testing.T) {
	scenario(t, 12, func(w *world) {
		s := w.beginTwoSides()
		old := slices.Clone(w.chunkservers)
		for machine := range 3 {
			w.newChunkserver(3 + machine).start()
		}
		for _, cs := range old {
			w.drain(cs.id, true)
		}
		w.all(30*time.Minute, "leave the old drives", func(c chunk.Copyset) bool {
			return !slices.ContainsFunc(old, func(cs *chunkserver) bool { return c.Member(cs.id) != nil })
		})
		w.load(time.Minute, nil)

		w.restoreUnaccepted(s.older, old, nil)
		w.must(fsm.AcceptRestoredAccess{})
		w.run(w.now+2*w.replaceAfter, nil)
		if len(w.leader.fleet.Orphans()) != len(w.inUse()) {
			w.fail(patience, "the acceptance has resumed copysets: %v", w.configs())
		}

		if areLost := w.rng.IntN(3) == 0; areLost {
			w.acceptLosses(s.stale[0])
			w.must(fsm.RemoveChunkserver{Lost: true})
			w.disturb()
		} else {
			for _, cs := range w.chunkservers {
				cs.start()
			}
		}
		w.run(w.now+resumed, nil)
		w.expectInSync(patience, false)
	})
}

// Two drives are newer than the backup. The copysets with replicas on both wait, and those with one resume. The two drives
// must still be admitted, although some of their copysets have resumed without them.
func TestRestoreAdmitsLateDrivesForWaitingCopysets(t *testing.T) {
	scenario(t, 12, func(w *world) {
		w.beginOn(3, 16, 3, 1)
		for _, v := range w.volumes {
			v.ages++
		}
		old, backup := slices.Clone(w.chunkservers), slices.Clone(w.log)
		for machine := range 2 {
			w.newChunkserver(3 + machine).start()
		}
		w.run(w.now+10*time.Minute, nil)
		w.stopWriters()
		w.run(w.now+resumed, nil)

		w.restoreUnaccepted(backup, old, nil)
		if waiting := len(w.leader.fleet.Orphans()); waiting == 0 || waiting == len(w.inUse()) {
			w.fail(patience, "%d copysets wait, and not only some: %v", waiting, w.configs())
		}
		if changesLeader := w.rng.IntN(2) == 0; changesLeader {
			w.depose(time.Second)
		}
		w.must(fsm.AcceptRestoredAccess{})
		w.run(w.now+resumed, nil)

		for _, cs := range w.chunkservers {
			cs.start()
		}
		w.run(w.now+resumed, nil)
		w.expectInSync(patience, false)
	})
}
