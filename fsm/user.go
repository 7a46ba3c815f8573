package fsm

import (
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// DisableUser disables a user, or enables the user again. The API and the gateways refuse all credentials of a
// disabled user. The user's clones do not expire meanwhile, and get that time back afterward. Enabling a user also
// undoes its deletion, until the purge begins.
//
// The name need not be known, because the state has no record of users' certificates. The value is for [WarningOf].
type DisableUser struct {
	User    string
	Disable bool
	Clock   uint64 // the leader's reading of the cluster clock

	Note *RecordEvents `json:",omitempty"` // recorded only if the user's state changes
}

// Check returns the error with which every state refuses c.
func (c DisableUser) Check() error {
	if c.Disable && c.User == Root {
		return refuse(InvalidArgument, "%s cannot be disabled, because the cluster's own services use that name: revoke its tokens and certificates instead", Root)
	}
	return checkUser(c.User)
}

func (c DisableUser) apply(s *State) (any, error) {
	if err := c.Check(); err != nil {
		return nil, err
	}

	var warning nameWarning
	if s.Format() >= nameWarningFormat {
		warning = nameWarning(s.WarnOfUnknown(c.User))
	}
	if s.Disabled(c.User) == c.Disable {
		return warning, nil
	}

	a, now := s.account(c.User), max(s.Clock(), c.Clock)
	if c.Disable {
		a.DisabledAt = now
	} else {
		if err := a.checkUndoable(); err != nil {
			return nil, err
		}
		s.delayExpiries(c.User, a.pausedFor(now))
		a.DisabledAt, a.Deletion = 0, UserDeletion{}
	}
	s.putAccount(a)
	return warning, s.noteSuccess(c.Note, nil)
}

// Disabled reports whether an administrator has disabled a user.
func (s *State) Disabled(user string) bool { return user != "" && s.account(user).DisabledAt != 0 }

// pausedFor returns how long a disabled user has been disabled at a reading of the cluster clock.
func (a Account) pausedFor(clock uint64) uint64 { return clock - min(clock, a.DisabledAt) }

// delayExpiries adds some microseconds to the expiry of each clone of a user.
func (s *State) delayExpiries(user string, delay uint64) {
	var expiring []chunk.VolumeID
	s.scan(byExpiry, "", "", func(key, _ []byte) bool {
		expiring = append(expiring, chunk.VolumeID(fromNumber(key[8:])))
		return true
	})

	for _, id := range expiring {
		if v := s.volume(id); v.User == user {
			v.Expiry.delay(delay)
			put(s, v)
		}
	}
}

// A UserSummary counts the objects of a user.
type UserSummary struct {
	Name     string
	Volumes  int // outside /RecycleBin
	Tokens   int // valid ones, including unused login links
	Disabled bool
	Deletion UserDeletion
}

// Users returns the users that own something, have a token or a quota, or are disabled, sorted by name.
// now is the wall clock.
func (s *State) Users(now uint64) []UserSummary {
	users := make(map[string]*UserSummary)
	named := func(name string) *UserSummary {
		if users[name] == nil {
			users[name] = &UserSummary{Name: name}
		}
		return users[name]
	}

	for _, a := range s.Accounts() {
		u := named(a.User)
		u.Disabled, u.Deletion = a.DisabledAt != 0, a.Deletion
	}
	for _, t := range slices.Concat(s.Tokens(), s.Logins(now)) {
		if !t.Expired(now) {
			named(t.User).Tokens++
		}
	}
	for owner := range s.owners("") {
		named(owner).Volumes = s.liveVolumesOf(owner)
	}

	var sorted []UserSummary
	for _, name := range slices.Sorted(maps.Keys(users)) {
		sorted = append(sorted, *users[name])
	}
	return sorted
}

// owners iterates over the users that own a volume or a directory, and whose names begin with prefix. It reads one index
// entry of each, in the order of their names.
func (s *State) owners(prefix string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for from := ""; ; {
			rest, found := "", false
			s.scan(byPossession, prefix, from, func(key, _ []byte) bool {
				rest, _, found = strings.Cut(string(key), text(""))
				return false
			})
			if !found || !yield(prefix+rest) {
				return
			}
			from = rest + "\x01" // follows all keys that begin with text(rest)
		}
	}
}

// liveVolumesOf counts a user's volumes outside /RecycleBin.
func (s *State) liveVolumesOf(user string) (count int) {
	if s.Format() >= volumeCountFormat {
		return int(s.meta(metaVolumes(user)))
	}

	s.scan(byPossession, text(user), "", func(dirAndName, ref []byte) bool {
		if isLiveVolume(dirAndName, ref) {
			count++
		}
		return true
	})
	return count
}
