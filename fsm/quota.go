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

// afford refuses to give a user so many more bytes, or with none another snapshot, if that is
// against the user's quota.
func (s *State) afford(user string, more uint64) error {
	a := s.account(user)
	if a.SpaceQuota > 0 && a.Space >= a.SpaceQuota {
		return refuse(OverQuota, "%s takes %d GiB of disk space, and may take %d GiB: delete what is not needed, such as old snapshots, or ask an administrator for more",
			user, a.Space>>30, a.SpaceQuota>>30)
	}
	if a.Quota == 0 || a.Size+more <= a.Quota {
		return nil
	}
	return refuse(OverQuota, "%s may have volumes of %d GiB in all, and has %d GiB, to which %d GiB would come: delete what is not needed, or ask an administrator for more",
		user, a.Quota>>30, a.Size>>30, more>>30)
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
