package fsm

import (
	"slices"

	"github.com/google/uuid"
)

// surplusUndo returns the undo snapshots of a volume that exceed maxUndo.
//
// A user who tries snapshots in turn needs the content from before the first rollback most, so the oldest
// undo snapshot stays until it expires. So does the oldest one from a rollback of the volume's group,
// because the group can return only to a complete set.
func (s *State) surplusUndo(v Volume) []Snapshot {
	newestFirst := s.madeBy(v, ByRollback)
	if len(newestFirst) <= maxUndo {
		return nil
	}
	if s.Format() < 11 {
		return newestFirst[maxUndo:]
	}

	var oldestInSet uuid.UUID
	for _, n := range newestFirst {
		if n.Group != uuid.Nil {
			oldestInSet = n.UUID
		}
	}

	between := newestFirst[maxUndo-1 : len(newestFirst)-1]
	return slices.DeleteFunc(between, func(n Snapshot) bool { return n.UUID == oldestInSet })
}
