package fsm

import (
	"cmp"
	"slices"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/internal/quote"
	"github.com/localsnap/localsnap/internal/warning"
)

// An owner can share a snapshot with other users, its guests. A guest can list and clone that snapshot. Every
// other command and query still requires ownership. guestclone.go protects the guests' clones from the owner.
//
// Only a user snapshot can be shared, because the system deletes its own snapshots without notice. A share
// ends with the deletion of the snapshot, with a deferred deletion of its volume, and with a new owner.

// maxGuests is the maximum number of users that a share can name.
const maxGuests = 256

// A Share names the guests of a snapshot. It is zero if the snapshot is not shared.
type Share struct {
	All   bool     `json:",omitempty"`
	Users []string `json:",omitempty"` // sorted, and without the owner; empty if All is set

	// Since format 16; see suspension.go.
	Suspended bool     `json:",omitempty"` // only the guests in Exempt can clone the snapshot
	Exempt    []string `json:",omitempty"` // the guests that were named since the restore; sorted
}

// IsZero reports whether the share has no guests.
func (h Share) IsZero() bool { return !h.All && len(h.Users) == 0 }

func (h Share) includes(user string) bool { return h.All || slices.Contains(h.Users, user) }

func (h Share) equal(other Share) bool {
	sameGuests := h.All == other.All && slices.Equal(h.Users, other.Users)
	return sameGuests && h.Suspended == other.Suspended && slices.Equal(h.Exempt, other.Exempt)
}

// beyond describes the guests of h that other does not include. It returns "" if there are none.
func (h Share) beyond(other Share) string {
	if h.All && !other.All {
		return "all users"
	}
	return quoteUsers(slices.DeleteFunc(slices.Clone(h.Users), other.includes))
}

// ShareSnapshot adds guests to the snapshot identified by UUID, or else by Path and Name. Its value is for
// [WarningOf].
type ShareSnapshot struct {
	User string
	UUID uuid.UUID
	Path string // optional with a UUID: the volume that the snapshot must belong to
	Name string

	// Exactly one of these must be set.
	With []string
	All  bool

	// Heirs, if set, replaces Snapshot.Heirs. With it, the restore of a backup recreates the effect of a withdrawal.
	Heirs *Share `json:",omitempty" since:"17,drop"`

	Note *RecordEvents `json:",omitempty"` // recorded only if the share changes

	ByAdmin bool `json:",omitempty" since:"13,drop"` // see [ByAdmin]
}

// UnshareSnapshot removes guests from a snapshot, and leaves their clones. Its fields are as in ShareSnapshot.
// Its value is for [WarningOf].
type UnshareSnapshot struct {
	User string
	UUID uuid.UUID
	Path string
	Name string
	With []string // empty for all guests

	Note *RecordEvents `json:",omitempty"`
}

// sharedWithAll is the group of the index byShare for the snapshots that every user can clone.
// No user's name has a control character.
const sharedWithAll = "\x01\x00"

// shareEntries lists a shared snapshot for Root, for its owner and for its guests.
func (n Snapshot) shareEntries() (entries []indexEntry) {
	if n.Share.IsZero() {
		return nil
	}

	groups := []string{allUsers, text(n.User)}
	if n.Share.All {
		groups = []string{allUsers, sharedWithAll}
	}
	for _, guest := range n.Share.Users {
		groups = append(groups, text(guest))
	}

	// The time decides the order, because a restore keeps the times of snapshots, but not their sequence numbers.
	key := number(n.Volume) + number(n.Time) + number(n.Seq)
	for _, group := range groups {
		entries = append(entries, indexEntry{byShare, group, key, string(n.UUID[:])})
	}
	return entries
}

// shareGroups returns the groups of the index byShare that user can see. They have no snapshot in common.
func shareGroups(user string) []string {
	if user == Root {
		return []string{allUsers}
	}
	return []string{text(user), sharedWithAll}
}

// Shares returns one page of the snapshots that are shared by or with user, and their total number. Root sees all.
func (s *State) Shares(user string, p Page) (snapshots []Snapshot, total int, err error) {
	if err := checkUser(user); err != nil {
		return nil, 0, err
	}

	get := func(id []byte) Snapshot { return s.snapshot(uuid.UUID(id)).seenBy(user) }
	for _, group := range shareGroups(user) {
		rest := Page{Offset: max(0, p.Offset-total), Limit: p.Limit - len(snapshots)}
		found, count := page(s, byShare, group, rest, get, nil)
		snapshots = append(snapshots, found...)
		total += count
	}
	return snapshots, total, nil
}

// SharesOf returns those snapshots of the volume at path that are shared by or with user, oldest first.
func (s *State) SharesOf(user, path string) (snapshots []Snapshot) {
	v, err := s.Volume(Root, path)
	if err != nil || checkUser(user) != nil {
		return nil
	}

	for _, id := range s.sharedIDs(user, v) {
		snapshots = append(snapshots, s.snapshot(id).seenBy(user))
	}
	return snapshots
}

// sharedIDs is like SharesOf, but reads only the index.
func (s *State) sharedIDs(user string, v Volume) (ids []uuid.UUID) {
	var entries []indexEntry
	for _, group := range shareGroups(user) {
		s.scan(byShare, group+number(v.ID), "", func(key, id []byte) bool {
			entries = append(entries, indexEntry{key: string(key), value: string(id)})
			return true
		})
	}

	slices.SortFunc(entries, func(a, b indexEntry) int { return cmp.Compare(a.key, b.key) })
	for _, e := range entries {
		ids = append(ids, uuid.UUID([]byte(e.value)))
	}
	return ids
}

// HasShares reports whether a snapshot of v is shared.
func (s *State) HasShares(v Volume) (found bool) {
	s.scan(byShare, allUsers+number(v.ID), "", func(_, _ []byte) bool {
		found = true
		return false
	})
	return found
}

// ListedSnapshot returns the snapshot identified by id, or else by path and name. It must belong to user, or be
// shared with user. The result is only for display: a guest has no right to open the snapshot.
func (s *State) ListedSnapshot(user string, id uuid.UUID, path, name string) (Snapshot, error) {
	n, err := s.namedSnapshot(user, id, path, name)
	if refusal, refused := err.(*Error); !refused || refusal.Kind != NotOwner {
		return n, err
	}

	if foreign, _ := s.namedSnapshot(Root, id, path, name); foreign.Share.includes(user) {
		return foreign.seenBy(user), nil
	}
	return Snapshot{}, err
}

// explainShare returns the refusal for a guest that uses a shared snapshot as its owner could. It returns nil if user
// is no guest, and before format 13, whose receipts must keep their wording.
func (s *State) explainShare(user string, id uuid.UUID) *Error {
	n := s.snapshot(id)
	if s.Format() < wordingFormat || !n.Share.includes(user) {
		return nil
	}

	name := n.Path + "@" + n.Name
	return refuse(NotOwner, "%s is only shared with %s, and a guest cannot open or change it: use a clone from localsnap clone create %s NEW, or from localsnap run",
		name, user, quote.Argument(name))
}

// explainShares is like explainShare for a volume, if one of its snapshots is shared with user.
func (s *State) explainShares(user string, f File) *Error {
	if s.Format() < wordingFormat || f.Volume == nil {
		return nil
	}

	shared := s.sharedIDs(user, *f.Volume)
	if len(shared) == 0 {
		return nil
	}

	newest := s.snapshot(shared[len(shared)-1])
	return refuse(NotOwner, "%s belongs to another user, and %s can only clone its shared snapshots: use a clone from localsnap clone create %s NEW, or from localsnap run",
		newest.Path, user, quote.Argument(newest.Path+"@"+newest.Name))
}

// seenBy returns the fields of a shared snapshot that user may see. A guest learns nothing about the other
// guests, the holds, or the number of the volume's snapshots.
func (n Snapshot) seenBy(user string) Snapshot {
	if owns(user, n.User) {
		return n
	}

	share := Share{All: n.Share.All, Suspended: n.Share.suspends(user)}
	if !share.All {
		share.Users = []string{user}
	}
	return Snapshot{
		UUID: n.UUID, Path: n.Path, Name: n.Name, User: n.User, Time: n.Time, Size: n.Size,
		Status: n.Status, Progress: n.Progress, Encrypted: n.Encrypted, Share: share, Doubtful: n.Doubtful,
	}
}

// newestShared returns the last snapshot of [State.SharesOf] that is not in doubt, with all its fields.
func (s *State) newestShared(user, path string) (Snapshot, error) {
	v, err := s.Volume(Root, path)
	if err != nil {
		return Snapshot{}, err
	}

	ids := s.sharedIDs(user, v)
	if len(ids) == 0 {
		return Snapshot{}, refuse(NotExist, "%s has no snapshot that is shared with %s: its owner can share one with localsnap snapshot share", path, user)
	}

	for _, id := range slices.Backward(ids) {
		if n := s.snapshot(id); !n.Doubtful {
			return n, nil
		}
	}
	return Snapshot{}, v.errDoubtful()
}

func checkGuests(users []string) error {
	if len(users) > maxGuests {
		return refuse(InvalidArgument, "a share can name at most %d users: name fewer, or share the snapshot with all", maxGuests)
	}
	for _, user := range users {
		if err := checkUser(user); err != nil {
			return err
		}
	}
	return nil
}

func (c ShareSnapshot) apply(s *State) (any, error) {
	if named := len(c.With) > 0; named == c.All {
		return nil, refuse(InvalidArgument, "a snapshot is shared either with named users or with all")
	}
	n, err := s.namedSnapshot(c.User, c.UUID, c.Path, c.Name)
	if err := cmp.Or(checkGuests(c.With), err); err != nil {
		return nil, err
	}

	v, share := s.volume(n.Volume), c.addTo(n)
	if err := cmp.Or(n.checkShareable(v), checkGuests(share.Users), checkGuests(share.Exempt)); err != nil {
		return nil, err
	}
	if share.IsZero() {
		return nil, refuse(InvalidArgument, "%s owns %s: name the users that should be able to clone it", n.User, n.Path)
	}

	heirs, err := c.heirsOf(n)
	if err != nil {
		return nil, err
	}

	value := v.adopt(nil)
	put(s, v)
	if n.Heirs != nil || heirs != nil {
		n.Heirs = heirs
		put(s, n)
	}
	s.setShare(n, share, c.Note)

	ofNames := c.warnOfNames(s, n)
	switch {
	case ofNames == "":
		return value, nil
	case value == nil:
		return nameWarning(ofNames), nil
	}
	return Adoption{warning.Join(WarningOf(value), ofNames)}, nil
}

// warnOfNames returns a warning about the guests of n that are probably misspelled, or "".
func (c ShareSnapshot) warnOfNames(s *State, n Snapshot) string {
	if s.Format() < nameWarningFormat {
		return ""
	}

	var unknown string
	if c.ByAdmin {
		unknown = s.WarnOfUnknown(c.With...)
	}
	return shareWarning(n, warnOfLists(c.With), unknown)
}

// addTo returns the share of n after the command.
func (c ShareSnapshot) addTo(n Snapshot) Share {
	switch {
	case c.All:
		return Share{All: true}
	case n.Share.All:
		return Share{All: true}.continuing(n.Share, c.With)
	}

	users := slices.Concat(n.Share.Users, c.With)
	users = slices.DeleteFunc(users, func(user string) bool { return user == n.User })
	slices.Sort(users)
	return Share{Users: slices.Compact(users)}.continuing(n.Share, c.With)
}

// checkShareable returns an error if n, a snapshot of v, cannot be shared.
func (n Snapshot) checkShareable(v Volume) error {
	switch {
	case n.Status == SnapshotDeleting:
		return refuse(InvalidSnapshot, "snapshot %s of %s is being deleted", n.Name, v.Path)
	case v.Deleting || v.Trash != nil:
		return refuse(BadStatus, "%s is deleted: restore it first", v.Path)
	case n.MadeBy != ByUser:
		return refuse(Unsupported, "snapshot %s of %s belongs to a %s, which deletes it without notice: clone it, and share a snapshot of the clone", n.Name, v.Path, n.MadeBy)
	case n.Hidden:
		return refuse(NotExist, "snapshot %s does not exist", n.UUID)
	}
	return nil
}

func (c UnshareSnapshot) apply(s *State) (any, error) {
	// A missing snapshot is an error, so that a misspelled name cannot leave a share in place unnoticed.
	n, err := s.namedSnapshot(c.User, c.UUID, c.Path, c.Name)
	if err := cmp.Or(checkGuests(c.With), err); err != nil {
		return nil, err
	}

	var rest Share
	if len(c.With) > 0 {
		if n.Share.All {
			return nil, refuse(BadStatus, "snapshot %s of %s is shared with all users: end the whole share, and share it with named users", n.Name, n.Path)
		}
		rest.Users = slices.DeleteFunc(slices.Clone(n.Share.Users), func(user string) bool { return slices.Contains(c.With, user) })
	}
	s.setShare(n, rest.continuing(n.Share, nil), c.Note)

	if s.Format() < nameWarningFormat {
		return nil, nil
	}
	return nameWarning(shareWarning(n, warnOfStrangers(c.With, n.Share, rest), warnOfLists(c.With), s.warnOfUnshare(n, rest))), nil
}

// setShare replaces the share of n. If that is a change, it records note, which may be nil.
func (s *State) setShare(n Snapshot, share Share, note *RecordEvents) {
	if share.equal(n.Share) {
		return
	}

	n.Share = share
	put(s, n)
	if note != nil {
		s.recordEvents(note.Actor, note.Events...)
	}
}

// endShares ends the shares of all snapshots of v.
func (s *State) endShares(v Volume) {
	for _, id := range s.sharedIDs(Root, v) {
		s.setShare(s.snapshot(id), Share{}, nil)
	}
}
