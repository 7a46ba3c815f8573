package fsm

// Account is what a user has, and may have. There is one for each user with volumes, or a quota.
type Account struct {
	User string
	Size uint64 // bytes that the user's volumes have in all, written or not; see Promised

	// Quota is the Size beyond which the user gets no new volumes, snapshots or clones, and no
	// larger ones. 0: there is none. What is there can be written whatever the quota is.
	Quota uint64

	// Space is what the user's volumes and snapshots take on disks, in bytes of one copy, as the
	// leader has noted it last. From SpaceQuota on the user gets nothing new, as beyond Quota. If
	// that is 0 there is no such quota, and Space isn't noted.
	Space      uint64 `json:",omitempty"`
	SpaceQuota uint64 `json:",omitempty"`
}

func (a Account) table() string { return "accounts" }

func (a Account) key() []byte { return []byte(a.User) }

func (a Account) entries() []indexEntry { return nil }

// SetQuota says how much the volumes of a user may have in all.
type SetQuota struct {
	User  string
	Quota uint64 // bytes; 0: as much as the user likes
}

// LimitSpace says how much the volumes and snapshots of a user may take on disks.
type LimitSpace struct {
	User  string
	Quota uint64 // bytes of one copy; 0: as much as the user likes
}

// NoteSpace says what users take who have a SpaceQuota. Others are passed over.
type NoteSpace struct {
	Users []Taken
}

// Taken is what a user takes on disks, in bytes of one copy.
type Taken struct {
	User  string
	Space uint64
}

// Account returns what a user has, and may have.
func (s *State) Account(user string) (Account, error) {
	if err := checkUser(user); err != nil {
		return Account{}, err
	}
	return s.account(user), nil
}

// Accounts returns all accounts, by user.
func (s *State) Accounts() []Account { return all[Account](s) }

func (s *State) account(user string) Account {
	a, _ := load[Account](s, Account{User: user}.key())
	a.User = user
	return a
}

// keepAccount stores an account, unless it says nothing.
func (s *State) keepAccount(a Account) {
	if a == (Account{User: a.User}) {
		remove(s, a)
	} else {
		put(s, a)
	}
}

// openAccounts makes the accounts of a state that had none.
func (s *State) openAccounts() {
	for user, size := range s.sizes() { // each has its own key, so the order makes no difference
		s.keepAccount(Account{User: user, Size: size})
	}
}

// sizes is what the users' volumes have in all, made anew.
func (s *State) sizes() map[string]uint64 {
	sizes := make(map[string]uint64)
	for _, v := range all[Volume](s) {
		if size := promise(v); size > 0 {
			sizes[v.User] += size
		}
	}
	return sizes
}

// checkQuota returns an OverQuota error if the user has reached the quota on used space, or if
// provisioning more bytes would exceed the size quota. For a snapshot, more is 0.
func (s *State) checkQuota(user string, more uint64) error {
	if a := s.account(user); a.SpaceQuota > 0 && a.Space >= a.SpaceQuota {
		return refuse(OverQuota, "%s uses %d GiB of disk space and has a quota of %d GiB: delete volumes or snapshots, or ask an administrator to raise the quota",
			user, a.Space>>30, a.SpaceQuota>>30)
	}
	return s.checkSizeQuota(user, more)
}

// checkSizeQuota is checkQuota without the quota on used space. It applies to commands that
// expose data which is already stored, and therefore already counts as used.
func (s *State) checkSizeQuota(user string, more uint64) error {
	a := s.account(user)
	switch {
	case a.Quota == 0 || a.Size+more <= a.Quota:
		return nil
	case more == 0:
		return refuse(OverQuota, "%s has provisioned %d GiB and has a quota of %d GiB: delete volumes, or ask an administrator to raise the quota",
			user, a.Size>>30, a.Quota>>30)
	}
	return refuse(OverQuota, "%s has provisioned %d GiB, and %d GiB more would exceed the quota of %d GiB: delete volumes, or ask an administrator to raise the quota",
		user, a.Size>>30, more>>30, a.Quota>>30)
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
	pinned := 0
	for _, id := range s.uuids(bySeq, made(v.ID)) {
		if n := s.snapshot(id); n.MadeBy == by && !s.purgeable(n) && (by == ByBackup || !s.spare(n)) {
			pinned++
		}
	}
	if pinned < maxPinnedOverQuota {
		return nil
	}
	return refuse(OverQuota, "%s already has %d %s snapshots in use, and %v", v.Path, pinned, by, over)
}

func (c SetQuota) apply(s *State) (any, error) {
	if err := checkUser(c.User); err != nil {
		return nil, err
	}
	a := s.account(c.User)
	a.Quota = c.Quota
	s.keepAccount(a)
	return nil, nil
}

func (c LimitSpace) apply(s *State) (any, error) {
	if err := checkUser(c.User); err != nil {
		return nil, err
	}
	a := s.account(c.User)
	if a.SpaceQuota = c.Quota; c.Quota == 0 {
		a.Space = 0
	}
	s.keepAccount(a)
	return nil, nil
}

func (c NoteSpace) apply(s *State) (any, error) {
	for _, now := range c.Users {
		if a := s.account(now.User); a.SpaceQuota > 0 {
			a.Space = now.Space
			s.keepAccount(a)
		}
	}
	return nil, nil
}
