package fsm

import (
	"slices"

	"github.com/google/uuid"
)

// Relative is a volume in a tree of clones.
type Relative struct {
	Volume Volume
	// Parent is the snapshot that the volume reads from. Its UUID is uuid.Nil if there is none, or
	// if it belongs to another user.
	Parent Snapshot
}

// Family returns the ancestors of the volume at path, oldest first, then the volume, then up to
// limit of its descendants. Descendants are in depth-first order, with clones of newer snapshots
// first, and more reports whether any were omitted. The volume must belong to user. Other users'
// volumes are omitted.
func (s *State) Family(user, path string, limit int) (family []Relative, more bool, err error) {
	v, err := s.Volume(user, path)
	if err != nil {
		return nil, false, err
	}
	for at := v; ; {
		parent, ok := s.origin(user, at)
		family = append(family, Relative{at, parent})
		if !ok {
			break
		}
		at = s.volume(parent.Volume)
	}
	slices.Reverse(family)
	limit += len(family)
	var below func(of Volume)
	below = func(of Volume) {
		snapshots := s.snapshotsOf(of)
		slices.SortFunc(snapshots, func(a, b Snapshot) int { return int(b.Seq) - int(a.Seq) })
		for _, n := range snapshots {
			n.Path = of.Path
			for _, id := range s.ids(byParent, children(n.UUID, true)) {
				clone := s.volume(id)
				if !owns(user, clone.User) {
					continue
				}
				more = more || len(family) == limit
				if more {
					return
				}
				family = append(family, Relative{clone, n})
				below(clone)
			}
		}
	}
	below(v)
	return family, more, nil
}

// origin returns the parent snapshot of v, if there is one and it belongs to user.
func (s *State) origin(user string, v Volume) (Snapshot, bool) {
	if v.Parent == uuid.Nil {
		return Snapshot{}, false
	}
	n := s.snapshot(v.Parent)
	if !owns(user, n.User) {
		return Snapshot{}, false
	}
	return n, true
}
