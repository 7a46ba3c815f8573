package fsm

import (
	"math"
	"slices"

	"github.com/google/uuid"
)

// Children returns the live, unflattened clones of the snapshot name of the volume at path, or of
// all its snapshots if name is empty. The volume must belong to user. Only Root gets the guest clones.
func (s *State) Children(user, path, name string) ([]Volume, error) {
	clones, _, err := s.ChildrenPage(ChildFilter{User: user, Path: path, Name: name}, Page{Limit: math.MaxInt})
	return clones, err
}

// ChildFilter has the arguments of Children. With Trashed, it selects the clones in /RecycleBin.
type ChildFilter struct {
	User, Path, Name string
	Trashed          bool
}

// ChildrenPage returns one page of the matching clones, and their total number.
func (s *State) ChildrenPage(f ChildFilter, p Page) (clones []Volume, total int, err error) {
	owner, parents, err := s.parents(f)
	if err != nil {
		return nil, 0, err
	}

	clones = []Volume{}
	for _, parent := range parents {
		group := children(parent, !f.Trashed)
		omitted := 0
		if f.User != Root {
			omitted = s.countGuests(group, owner)
		}
		count, offset := s.count(byParent, group)-omitted, max(0, p.Offset-total)
		total += count
		if offset >= count || len(clones) == p.Limit {
			continue
		}

		i, from := byParent, ""
		own, ownGroup := s.clonesOwnedBy(f.User, group)
		if ownsAllButGuests := s.count(own, ownGroup) == count; ownsAllButGuests {
			i, group, omitted = own, ownGroup, 0
		}
		if omitted == 0 { // otherwise the ranks of the index do not apply
			from, offset = s.seek(i, group, offset), 0
		}
		s.scan(i, group, from, func(id, _ []byte) bool {
			switch {
			case omitted > 0 && s.isGuest(group, owner, id):
			case offset > 0:
				offset--
			default:
				clones = append(clones, indexed[Volume](s, id))
			}
			return len(clones) < p.Limit
		})
	}
	return clones, total, nil
}

// parents returns the snapshots that a filter selects, and their owner.
func (s *State) parents(f ChildFilter) (owner string, snapshots []uuid.UUID, err error) {
	if f.Name != "" {
		n, err := s.Snapshot(f.User, f.Path, f.Name)
		return n.User, []uuid.UUID{n.UUID}, err
	}

	v, err := s.Volume(f.User, f.Path)
	if err != nil {
		return "", nil, err
	}
	return v.User, slices.Concat(s.uuids(bySeq, visible(v.ID)), s.uuids(bySeq, made(v.ID)), s.uuids(bySeq, hidden(v.ID))), nil
}

// children returns the byParent group of a snapshot's live clones, or of those in /RecycleBin.
func children(snapshot uuid.UUID, live bool) string {
	if live {
		return string(snapshot[:]) + "l"
	}
	return string(snapshot[:]) + "t"
}
