package fsm

import (
	"math"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// The deletion of a snapshot purges its clones in /RecycleBin, and so does the purge of a volume for its system and
// hidden snapshots. There may be too many clones for one command. From format 15 on, the command therefore purges as many
// as its budget allows, and condemns the others:
//
//   - A condemned clone cannot be restored. ExpireTrash purges it later.
//   - Its snapshot keeps its record and its data until then. A deleted snapshot does so as a hidden one.
//   - If the snapshot's volume must be purged meanwhile, it waits in /RecycleBin. It is then condemned too.

// purgeTrashed purges or condemns the clones of a snapshot that are in /RecycleBin, and reports whether it has purged
// all. The caller has checked that none is a guest clone.
func (s *State) purgeTrashed(snapshot uuid.UUID) (purgedAll bool) {
	s.purgeClones(snapshot, math.MaxUint64)
	if s.count(byParent, children(snapshot, false)) == 0 {
		return true
	}

	n := indexed[Snapshot](s, snapshot[:])
	n.Condemned = chunk.VolumeID(s.last(counterFile))
	put(s, n)
	return false
}

// purgeClones starts purging the deleted clones of a snapshot up to an ID, until the command's budget ends.
func (s *State) purgeClones(snapshot uuid.UUID, upTo chunk.VolumeID) {
	budget := s.trashBudget()
	for _, id := range s.idsFrom(byParent, children(snapshot, false), 0, max(1, budget.left)) {
		if id > upTo || budget.exhausted() {
			return
		}
		s.purgeFromTrash(id)
	}
}

// purgeFromTrash starts purging a volume in /RecycleBin. Its own condemned clones come first.
func (s *State) purgeFromTrash(id chunk.VolumeID) {
	s.purgeCondemned(number(id))

	if v := s.volume(id); !v.Purging { // its last clone may have ended its wait
		s.trashBudget().spend(1 + s.snapshotRecords(id))
		s.startPurge(v)
	}
}

// purgeCondemned starts purging the condemned clones in a group of byCondemned, or in all, until the command's budget ends.
func (s *State) purgeCondemned(group string) {
	budget := s.trashBudget()
	var snapshots []uuid.UUID
	s.scan(byCondemned, group, "", func(_, id []byte) bool {
		snapshots = append(snapshots, uuid.UUID(id))
		return len(snapshots) < budget.left
	})

	for _, id := range snapshots {
		n, exists := load[Snapshot](s, id[:]) // an earlier step may have removed it
		if exists && !budget.exhausted() {
			s.purgeClones(id, n.Condemned)
		}
	}
}

// hasCondemned reports whether n has a condemned clone that is not being purged yet.
func (s *State) hasCondemned(n Snapshot) bool {
	first := s.idsFrom(byParent, children(n.UUID, false), 0, 1)
	return len(first) > 0 && first[0] <= n.Condemned
}

// awaitsCondemned reports whether a snapshot of a volume has condemned clones.
func (s *State) awaitsCondemned(id chunk.VolumeID) bool { return s.count(byCondemned, number(id)) > 0 }

// condemned reports whether the purge of a volume in /RecycleBin is decided.
func (s *State) condemned(v Volume) bool {
	parent, _ := load[Snapshot](s, v.Parent[:])
	return v.Trash.Condemned || v.ID <= parent.Condemned
}

// leaveParent updates a snapshot that a clone in /RecycleBin may just have left.
func (s *State) leaveParent(parent uuid.UUID) {
	n, _ := load[Snapshot](s, parent[:])
	wasLast := n.Condemned != 0 && !s.hasCondemned(n)
	if wasLast {
		n.Condemned = 0
		put(s, n)
	}
	s.release(parent)
	if !wasLast {
		return
	}

	if v := s.volume(n.Volume); v.Trash != nil && v.Trash.Condemned {
		s.startPurge(v)
	}
}

// hideForCondemned deletes a snapshot whose condemned clones still need its record. Like the deletion of any other
// snapshot, it ends the readers.
func (s *State) hideForCondemned(id uuid.UUID) {
	for _, a := range s.readersOf(id) {
		a.Revoked = true
		put(s, a)
	}
	s.removeName(s.snapshot(id))
}

// TrashIsBehind reports whether an [ExpireTrash] has work that earlier commands have left, whether or not a volume has expired.
func (s *State) TrashIsBehind() bool {
	condemned := false
	s.scan(byCondemned, "", "", func(_, _ []byte) bool {
		condemned = true
		return false
	})
	return condemned || s.Format() >= trashBudgetFormat && len(s.dueToLinger(1)) > 0
}

// condemnations checks that each mark of a condemned clone or volume still has a reason.
func (c *checker) condemnations() {
	for _, id := range c.uuids(byCondemned, "") {
		if !c.hasCondemned(c.snapshot(id)) {
			c.fail("snapshot %s is marked, but has no condemned clone", id)
		}
	}

	for _, id := range c.Trashed() {
		if c.volume(id).Trash.Condemned && !c.awaitsCondemned(id) {
			c.fail("volume %d waits for its purge, but has no condemned clone", id)
		}

		keepsClones := c.Format() >= trashedSourceFormat && !c.volume(id).Trash.Condemned
		for _, snapshot := range c.unlisted(c.volume(id)) {
			if c.count(byParent, children(snapshot, true)) > 0 {
				c.fail("volume %d is deleted, but its snapshot %s has a live clone", id, snapshot)
			}
			if n := c.snapshot(snapshot); !keepsClones && c.keepsHidden(snapshot) && n.Condemned == 0 {
				c.fail("volume %d is deleted, but has the snapshot %s whose clones are not condemned", id, snapshot)
			}
		}
	}
}
