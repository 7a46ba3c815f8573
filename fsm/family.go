package fsm

import (
	"slices"
	"strings"

	"github.com/google/uuid"
)

// Relative is a volume in a tree of clones.
type Relative struct {
	Volume Volume
	// Parent is the snapshot that the volume reads from. Its UUID is uuid.Nil if there is none, or
	// if it belongs to another user.
	Parent Snapshot
	// Source describes the parent if Parent cannot name it. It is zero otherwise, and for a clone of a volume's
	// current content.
	Source Source
}

// A Source is the parent of a clone that has been deleted, or that belongs to another user.
type Source struct {
	Path, Name string // each is empty if it is unknown, or if the user has no right to know it
	Foreign    bool   // it belongs to another user
	Gone       bool   // it was deleted or, if it is foreign, is not shared with the user
}

// relative returns v as user may see it.
func (s *State) relative(user string, v Volume) Relative {
	if v.Parent == uuid.Nil {
		return Relative{Volume: v}
	}

	n := s.snapshot(v.Parent)
	if !owns(user, n.User) {
		return Relative{Volume: v, Source: n.foreignSource(user, v)}
	}

	r := Relative{Volume: v, Parent: n}
	if direct := strings.HasPrefix(v.Origin.Source, "/"); n.Hidden && !direct {
		r.Source = Source{Path: n.Path, Name: v.Origin.Name, Gone: true}
	}
	return r
}

// foreignSource describes n to the owner of a clone of n. After the share has ended, that user learns only the name that
// it has cloned: neither a later rename, nor whether n still exists.
func (n Snapshot) foreignSource(user string, clone Volume) Source {
	switch {
	case n.Share.includes(user):
		return Source{Path: n.Path, Name: n.Name, Foreign: true}
	case clone.Origin.SharedFrom != "":
		return Source{Path: clone.Origin.SharedFrom, Name: clone.Origin.Name, Foreign: true, Gone: true}
	}
	return Source{Foreign: true, Gone: true}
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
		r := s.relative(user, at)
		family = append(family, r)
		if r.Parent.UUID == uuid.Nil {
			break
		}
		at = s.volume(r.Parent.Volume)
	}
	slices.Reverse(family)
	limit += len(family)
	var below func(of Volume)
	below = func(of Volume) {
		snapshots := s.snapshotsOf(of)
		slices.SortFunc(snapshots, func(a, b Snapshot) int { return int(b.Seq) - int(a.Seq) })
		for _, n := range snapshots {
			i, group := s.clonesOwnedBy(user, children(n.UUID, true))
			s.scan(i, group, "", func(id, _ []byte) bool {
				clone := indexed[Volume](s, id)
				if !owns(user, clone.User) {
					return true
				}
				if more = more || len(family) == limit; !more {
					family = append(family, s.relative(user, clone))
					below(clone)
				}
				return !more
			})
			if more {
				return
			}
		}
	}
	below(v)
	return family, more, nil
}

// clonesOwnedBy returns the smallest group of an index that has all of a user's clones in a group of byParent.
func (s *State) clonesOwnedBy(user, siblings string) (i index, group string) {
	if user == Root || !s.hasIndex(byOwnClone) {
		return byParent, siblings
	}
	return byOwnClone, siblings + text(user)
}
