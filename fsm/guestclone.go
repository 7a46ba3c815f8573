package fsm

import (
	"github.com/dustin/go-humanize/english"
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/internal/quote"
)

// A guest clone is an unflattened clone that was created through a share, and that has another owner than its
// parent. It stays one after the share has ended. The parent's owner can only count such clones, and no command on
// the parent destroys one. While a guest clone is in /RecycleBin:
//
//   - DeleteSnapshot hides its snapshot, instead of purging the clone.
//   - Delete refuses the snapshot's volume, or defers its deletion.
//
// Automatic deletions need no such rule, because they wait for every clone in /RecycleBin.

// GuestClones counts the guest clones of some snapshots.
type GuestClones struct {
	Live    int
	Trashed int
}

// guestEntries lists a clone that was created through a share, once among all such clones and once under its
// owner. The guest clones are the difference between the first group and that of the parent's owner. So the entries
// stay valid when the parent gets a new owner.
func (v Volume) guestEntries() []indexEntry {
	if !v.FromShare || v.Parent == uuid.Nil {
		return nil
	}

	siblings, id := children(v.Parent, v.Trash == nil), number(v.ID)
	return []indexEntry{{byGuest, siblings + allUsers, id, id}, {byGuest, siblings + text(v.User), id, id}}
}

// countGuests returns the number of guest clones in a group of the index byParent, whose snapshot belongs to owner.
func (s *State) countGuests(siblings, owner string) int {
	return s.count(byGuest, siblings+allUsers) - s.count(byGuest, siblings+text(owner))
}

// isGuest reports whether countGuests counts the clone with a key.
func (s *State) isGuest(siblings, owner string, key []byte) bool {
	return s.find(byGuest, siblings+allUsers, string(key)) != nil && s.find(byGuest, siblings+text(owner), string(key)) == nil
}

// guestClones counts the guest clones of some snapshots that belong to owner.
func (s *State) guestClones(owner string, snapshots ...uuid.UUID) (guests GuestClones) {
	for _, id := range snapshots {
		guests.Live += s.countGuests(children(id, true), owner)
		guests.Trashed += s.countGuests(children(id, false), owner)
	}
	return guests
}

// GuestClones counts the guest clones of the snapshot name of the volume at path, or of all its snapshots if name
// is empty. The volume must belong to user.
func (s *State) GuestClones(user, path, name string) (GuestClones, error) {
	owner, parents, err := s.parents(ChildFilter{User: user, Path: path, Name: name})
	if err != nil {
		return GuestClones{}, err
	}
	return s.guestClones(owner, parents...), nil
}

func (g GuestClones) exist() bool { return g.Live+g.Trashed > 0 }

// explain ends a refusal that guest clones of the volume at path have caused.
func (g GuestClones) explain(path string) string {
	count := english.Plural(g.Live+g.Trashed, "clone", "")
	if g.Trashed > 0 {
		count += ", including " + english.Plural(g.Trashed, "deleted one", "")
	}
	return "through shares, other users have " + count + ". An administrator can find such clones with localsnap clone list " +
		quote.Argument(path) + " --user root, and flatten or permanently delete them"
}
