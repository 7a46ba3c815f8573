package fsm

import (
	"math"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A deferred deletion (see Delete.Deferred) marks a volume that its snapshots or clones keep alive.
// The volume keeps its path, so that its snapshots keep their names. It accepts no writers, because
// their data would be deleted without notice. RestoreFile cancels the deletion.

// deferDelete marks v for deletion once nothing depends on it.
func (s *State) deferDelete(v Volume) error {
	if v.Deleting {
		return nil
	}
	if err := s.checkIdle(v); err != nil {
		return err
	}
	v.Deleting = true
	put(s, v)
	s.endShares(v)
	return nil
}

// metaNextDeferred is the ID of the marked volume at which the last Tick has run out of its budget, or 0.
const metaNextDeferred = "nextDeferred"

// finishDeletes deletes up to maxExpired marked volumes that nothing depends on any more. If its budget ends first,
// the next Tick continues with the remaining volumes.
func (s *State) finishDeletes() {
	first := chunk.VolumeID(s.meta(metaNextDeferred))
	if first != 0 {
		s.setMeta(metaNextDeferred, 0)
	}

	left, budget := maxExpired, s.newBudget()
	affordable := min(budget.left, math.MaxInt-1) // each volume costs at least 1
	for _, id := range s.idsFrom(byDeferred, "", first, affordable+1) {
		if budget.exhausted() {
			s.setMeta(metaNextDeferred, uint64(id))
			return
		}

		budget.spend(1)
		if s.count(bySeq, visible(id)) > 0 { // counting saves loading the volume
			continue
		}

		budget.spend(s.snapshotRecords(id))
		if s.finishDelete(s.volume(id)) {
			left--
		}
		if left == 0 {
			return
		}
	}
}

// finishDelete deletes a marked volume, and reports whether that was possible.
func (s *State) finishDelete(v Volume) (deleted bool) {
	if s.awaitsClones(v) || s.checkDiscard(v) != nil {
		return false
	}
	return s.tryStep("finish the deletion of", v.Path, func() { must(s.discard(v, s.Clock())) })
}

// awaitsClones reports whether clones, including those in /RecycleBin, postpone the deferred deletion of v.
func (s *State) awaitsClones(v Volume) bool { return s.Format() >= 12 && s.checkNoClones(v) != nil }

// checkWritable returns an error if v accepts no writers.
func (v Volume) checkWritable() error {
	switch {
	case v.ReadOnly:
		return refuse(Unsupported, "%s is read-only", v.Path)
	case v.Deleting:
		return refuse(BadStatus, "%s is deleted and remains only for its snapshots and clones: restore it, or clone a snapshot", v.Path)
	}
	return nil
}
