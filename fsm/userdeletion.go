package fsm

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// [DeleteUser] disables a user and records a UserDeletion in its account. A user can own any number of objects, so the
// leader does the rest with [AdvanceUserDeletion], in steps of bounded size (userpurge.go). The state has the progress, so a
// new leader continues. The stages are:
//
//  1. Fencing: the reservations and attachments of the user's volumes end.
//  2. Waiting: nothing is deleted for the recycle time, and enabling the user undoes the deletion.
//  3. Purging: the volumes and directories go. This stage and the next cannot be undone.
//  4. Forgetting: the tasks, the shares with the user, its tokens and its receipts go. The account goes last, and frees the name.
//
// Throughout, the name gets no new volume, directory, token or quota, and its volumes get no new clients. Only backups continue.
//
// The state has no record of certificates, so it cannot revoke the user's. It keeps the time at which the name became free,
// and the name then accepts only later certificates. Backups use that time to tell the former user from the next one.
//
// The lost history may have undone a deletion, so a restore of the metadata cancels each one. The user stays disabled.

// A DeletionStage says how far the deletion of a user has come. It is zero for any other user.
type DeletionStage uint8

// The stages, in their order.
const (
	StageFencing DeletionStage = iota + 1
	StageWaiting
	StagePurging
	StageForgetting
)

// minUserWait is the least time between DeleteUser and the purge, in microseconds. Within that time, the receipts of the
// requests about the former user expire, also those of its manager.
const minUserWait = receiptLife

// A UserDeletion is the progress of the deletion of a user. Its times are on the cluster clock.
type UserDeletion struct {
	Stage   DeletionStage
	PurgeAt uint64 // the end of StageWaiting
	StepAt  uint64 // when the next step is due

	// The position at which the next step continues.
	NextID   uint64 `json:",omitempty"` // an attachment in StageFencing, and a volume with shares in StageForgetting
	NextFile string `json:",omitempty"` // in StagePurging: a key of byPossession, without the owner

	Progressed bool           `json:",omitempty"` // the present pass over the user's files has changed something
	Pause      uint64         `json:",omitempty"` // microseconds between the last pass and this one
	DelayedBy  chunk.VolumeID `json:",omitempty"` // the volume that has last had an obstacle
}

// DeleteUser begins the deletion of a user. Repeating it changes nothing. As for [DisableUser], the name need not be
// known, and the value is for [WarningOf].
type DeleteUser struct {
	User  string
	Clock uint64 // the leader's reading of the cluster clock
	Time  uint64 // microseconds since the epoch

	Note *RecordEvents `json:",omitempty"` // recorded only if the deletion begins
}

// Check returns the error with which the state would refuse c.
func (c DeleteUser) Check(s *State) error {
	if c.User == Root {
		return refuse(InvalidArgument, "%s cannot be deleted, because the cluster's own services use that name", Root)
	}
	if err := checkUser(c.User); err != nil || s.BeingDeleted(c.User) {
		return err
	}

	actsForOthers := func(t Token) bool { return t.User == c.User && !t.Expired(c.Time) && (t.Admin || t.Prefix != "") }
	if slices.ContainsFunc(slices.Concat(s.TokensOf(c.User), s.Logins(c.Time)), actsForOthers) {
		return refuse(BadStatus, "user %s has a token that acts for other users: an administrator must first revoke it with localsnap token revoke", c.User)
	}
	if slices.ContainsFunc(s.Address().Clients, func(plain PlainClient) bool { return plain.User == c.User }) {
		return refuse(BadStatus, "a client of the plain port acts as user %s: an administrator must first close the port to that client", c.User)
	}
	return nil
}

func (c DeleteUser) apply(s *State) (any, error) {
	if err := c.Check(s); err != nil || s.BeingDeleted(c.User) {
		return nil, err
	}
	warning := nameWarning(s.WarnOfUnknown(c.User))

	a, now := s.account(c.User), max(s.Clock(), c.Clock)
	a.DisabledAt = cmp.Or(a.DisabledAt, now)
	a.Deletion = UserDeletion{Stage: StageFencing, PurgeAt: now + s.UserWait()}
	s.putAccount(a)

	s.advanceDeletion(c.User, now, c.Time) // for most users, this step ends the fencing
	return warning, s.noteSuccess(c.Note, nil)
}

// UserWait returns the microseconds for which the deletion of a user can be undone.
func (s *State) UserWait() uint64 { return max(s.Settings().TimeInTrash(), minUserWait) }

// BeingDeleted reports whether the deletion of a user has begun, and has not yet freed the name.
func (s *State) BeingDeleted(user string) bool { return s.account(user).Deletion.Stage != 0 }

// checkNotDeleted returns an error if a user may get no new objects or clients.
func (s *State) checkNotDeleted(user string) error {
	if s.Format() >= userDeletionFormat && s.BeingDeleted(user) {
		return refuse(BadStatus, "user %s is being deleted: localsnap user list shows when the name is free, and whether an administrator can still undo that", user)
	}
	return nil
}

// userDeletionFormat is the first format with DeleteUser.
const userDeletionFormat = 17

// checkUndoable returns an error if the user of a cannot be enabled, because of its deletion.
func (a Account) checkUndoable() error {
	switch a.Deletion.Stage {
	case StageFencing:
		return refuse(BadStatus, "the disks of user %s are still being fenced: try again in a few seconds", a.User)
	case StagePurging, StageForgetting:
		return refuse(BadStatus, "the purge of user %s has begun, so its deletion cannot be undone: restore its volumes from a backup", a.User)
	}
	return nil
}

func (a Account) deletionEntries() []indexEntry {
	if a.Deletion.Stage == 0 {
		return nil
	}
	return []indexEntry{{byUserDeletion, "", number(a.Deletion.StepAt) + a.User, ""}}
}

// DueUserDeletion returns the user whose deletion has waited longest for its next step, if one is due at a cluster clock.
func (s *State) DueUserDeletion(clock uint64) (user string, due bool) {
	s.scan(byUserDeletion, "", "", func(key, _ []byte) bool {
		user, due = string(key[8:]), fromNumber(key) <= max(s.Clock(), clock)
		return false
	})
	return user, due
}

// UsersBeingDeleted returns the names of those users.
func (s *State) UsersBeingDeleted() (users []string) {
	s.scan(byUserDeletion, "", "", func(key, _ []byte) bool {
		users = append(users, string(key[8:]))
		return true
	})
	slices.Sort(users)
	return users
}

// DeletionObstacle says why the purge of a user waits, or returns "". It names no object of another user.
func (s *State) DeletionObstacle(user string) string {
	v, err := s.VolumeByID(s.account(user).Deletion.DelayedBy)
	if err != nil || v.Purging || v.User != user {
		return ""
	}
	if err := cmp.Or(s.checkMayEvict(v), s.checkLeft(v)); err != nil {
		return err.Error()
	}
	return ""
}

// cancelUserDeletions ends all deletions in restored metadata. now is the wall clock.
func (s *State) cancelUserDeletions(now uint64) {
	users := s.UsersBeingDeleted()
	if len(users) == 0 {
		return
	}

	for _, user := range users {
		a := s.account(user)
		a.Deletion = UserDeletion{}
		s.putAccount(a)
	}
	s.recordEvents("", Event{
		Key: userDeletionEventKey, Severity: Warning, Time: now, Topic: s.topic("undeleted", users...),
		What: "the deletion of these users was canceled, and they stay disabled: " + quoteUsers(users),
		Why:  "The metadata was restored, and may lack a later undo.",
		Do:   "run localsnap user delete or localsnap user enable for each",
	})
}

const userDeletionEventKey = "user-deletion"

// metaFreed names the wall clock at which a deletion has last freed a name.
func metaFreed(user string) string { return "freed/" + user }

// OfFormerUser reports whether a certificate with a user's name was issued before a deletion freed that name.
func (s *State) OfFormerUser(user string, issued time.Time) bool {
	freed := s.meta(metaFreed(user))
	return freed != 0 && issued.Before(time.UnixMicro(int64(freed)))
}

// A FreedName is a name that the deletion of a user has freed.
type FreedName struct {
	User string
	Time uint64 // when that last happened, in microseconds since the epoch
}

// FreedNames returns up to limit freed names in sorted order, starting at the name from.
func (s *State) FreedNames(from string, limit int) (names []FreedName) {
	c := s.bucket(bucketMeta).cursor()
	for key, value := c.Seek([]byte(metaFreed(from))); len(names) < limit; key, value = c.Next() {
		user, isFreed := strings.CutPrefix(string(key), metaFreed(""))
		if !isFreed {
			break
		}
		names = append(names, FreedName{User: user, Time: fromNumber(value)})
	}
	return names
}
