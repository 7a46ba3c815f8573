package fsm

import (
	"cmp"

	"github.com/localsnap/localsnap/internal/bytesize"
)

// Account holds the usage and quotas of a user. It exists for each user who has volumes or a quota, or is disabled.
type Account struct {
	User string
	Size uint64 // provisioned bytes of the user's volumes; see Provisioned

	// Quota is the limit for Size, or 0 for none. Above it the user cannot create volumes,
	// snapshots or clones, or grow volumes. Writes are never rejected.
	Quota uint64

	// Space is the disk space that the user's volumes and snapshots use, in bytes of one replica,
	// as last reported by the leader. Reaching SpaceQuota has the same effect as exceeding Quota.
	// If SpaceQuota is 0, there is no limit and Space is not recorded.
	Space      uint64 `json:",omitempty"`
	SpaceQuota uint64 `json:",omitempty"`

	DisabledAt uint64 `json:",omitempty"` // on the cluster clock; 0 unless the user is disabled (user.go)

	Deletion UserDeletion `json:",omitzero"`
}

func (a Account) table() string { return "accounts" }

func (a Account) key() []byte { return []byte(a.User) }

func (a Account) entries() []indexEntry { return a.deletionEntries() }

// outOfSpace reports whether the user has reached the quota on used space.
func (a Account) outOfSpace() bool { return a.SpaceQuota > 0 && a.Space >= a.SpaceQuota }

// SetQuota sets a user's quota on provisioned size.
type SetQuota struct {
	User  string
	Quota uint64 // bytes; 0 for no limit
}

// LimitSpace sets a user's quota on used disk space.
type LimitSpace struct {
	User  string
	Quota uint64 // bytes of one replica; 0 for no limit
}

// NoteSpace records the used disk space of users. It ignores users without a SpaceQuota.
type NoteSpace struct {
	Users []Taken
}

// Taken is the disk space that a user uses, in bytes of one replica.
type Taken struct {
	User  string
	Space uint64
}

// Account returns the usage and quotas of a user.
func (s *State) Account(user string) (Account, error) {
	if err := checkUser(user); err != nil {
		return Account{}, err
	}
	return s.account(user), nil
}

// Accounts returns all accounts, sorted by user.
func (s *State) Accounts() []Account { return all[Account](s) }

func (s *State) account(user string) Account {
	a, _ := load[Account](s, Account{User: user}.key())
	a.User = user
	return a
}

// putAccount stores an account, or removes it if all its numbers are zero.
func (s *State) putAccount(a Account) {
	if a == (Account{User: a.User}) {
		remove(s, a)
	} else {
		put(s, a)
	}
}

// createAccounts creates the accounts during the upgrade to format 5.
func (s *State) createAccounts() {
	for user, size := range s.sizes() { // the keys are distinct, so map order does not affect the result
		s.putAccount(Account{User: user, Size: size})
	}
}

// sizes recomputes each user's provisioned size from the volumes.
func (s *State) sizes() map[string]uint64 {
	sizes := make(map[string]uint64)
	for _, v := range all[Volume](s) {
		if size := provisioned(v); size > 0 {
			sizes[v.User] += size
		}
	}
	return sizes
}

// checkQuota returns an OverQuota error if the user has reached the quota on used space, or if
// provisioning more bytes would exceed the size quota. For a snapshot, more is 0.
func (s *State) checkQuota(user string, more uint64) error {
	if a := s.account(user); a.outOfSpace() {
		return refuse(OverQuota, "%s uses %s of disk space and has a quota of %s: delete volumes or snapshots, or ask an administrator to raise the quota%s",
			user, bytesize.About(a.Space), bytesize.Text(a.SpaceQuota), s.nameLingering(user))
	}
	return s.checkSizeQuota(user, more)
}

// checkSizeQuota is checkQuota without the quota on used space. It applies to commands that
// expose data which is already stored, and therefore already counts as used.
func (s *State) checkSizeQuota(user string, more uint64) error {
	a := s.account(user)
	if a.Quota == 0 {
		return nil
	}
	total := a.Size + s.Lingering(user)
	switch {
	case total+more <= a.Quota:
		return nil
	case more == 0:
		return refuse(OverQuota, "%s has provisioned %s and has a quota of %s: delete volumes, or ask an administrator to raise the quota%s",
			user, bytesize.About(total), bytesize.Text(a.Quota), s.nameLingering(user))
	}
	return refuse(OverQuota, "%s has provisioned %s, and %s more would exceed the quota of %s: delete volumes, or ask an administrator to raise the quota%s",
		user, bytesize.About(total), bytesize.Text(more), bytesize.Text(a.Quota), s.nameLingering(user))
}

// maxPinnedOverQuota is the number of pinned system snapshots of one kind at which a volume whose
// owner is over quota gets no more. It allows for backups to three repositories: one base
// snapshot each, and one backup in progress.
const maxPinnedOverQuota = 4

// checkSystemQuota applies the quota to a new system snapshot. Backups, schedules and undo
// snapshots protect data, so they continue over quota as long as old snapshots are deleted in
// turn. A snapshot is pinned if the system cannot free it: it is held, cloned, reserved or open,
// or it belongs to a backup, whose client deletes it. Formats before 6 have no such limit.
func (s *State) checkSystemQuota(v Volume, by Maker) error {
	over := s.checkQuota(v.User, 0)
	if over == nil || s.Format() < 6 {
		return nil
	}
	if by == BySchedule && s.inProtectedGroup(v) {
		return nil
	}
	pinned := s.countPinned(v, by)
	if pinned < maxPinnedOverQuota {
		return nil
	}
	return refuse(OverQuota, "%s already has %d %s snapshots in use, and %v", v.Path, pinned, by, over)
}

// countPinned returns the number of v's pinned snapshots of one kind.
func (s *State) countPinned(v Volume, by Maker) (pinned int) {
	for _, id := range s.uuids(bySeq, made(v.ID)) {
		if n := s.snapshot(id); n.MadeBy == by && !s.purgeable(n) && (by == ByBackup || !s.unused(n)) {
			pinned++
		}
	}
	return pinned
}

// HasEnoughForBackups reports whether the volume at path has all backup snapshots that it could get over quota.
func (s *State) HasEnoughForBackups(path string) bool {
	v, err := s.Volume(Root, path)
	return err == nil && s.countPinned(v, ByBackup) >= maxPinnedOverQuota
}

func (c SetQuota) apply(s *State) (any, error) {
	if err := cmp.Or(checkUser(c.User), s.checkNotDeleted(c.User)); err != nil {
		return nil, err
	}
	a := s.account(c.User)
	a.Quota = c.Quota
	s.putAccount(a)
	return nil, nil
}

func (c LimitSpace) apply(s *State) (any, error) {
	if err := cmp.Or(checkUser(c.User), s.checkNotDeleted(c.User)); err != nil {
		return nil, err
	}
	a := s.account(c.User)
	a.SpaceQuota = c.Quota
	if c.Quota == 0 {
		a.Space = 0
	}
	s.putAccount(a)
	return nil, nil
}

func (c NoteSpace) apply(s *State) (any, error) {
	for _, now := range c.Users {
		if a := s.account(now.User); a.SpaceQuota > 0 {
			a.Space = now.Space
			s.putAccount(a)
		}
	}
	return nil, nil
}
