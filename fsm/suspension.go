package fsm

import (
	"slices"

	"github.com/google/uuid"
)

// A restored state may have tokens that were revoked since, and shares that were ended. So the restore suspends all
// tokens and shares, until an administrator has repeated those changes and accepted the rest.
//
// The mark is part of each Token and Share. So later tokens and guests work at once, and an image that inherits a
// share also inherits its suspension.

// AcceptCommand is the command line for [AcceptRestoredAccess], which refusals name.
const AcceptCommand = "localsnap cluster accept-access"

// metaSuspended is 1 from a restore until the acceptance. It saves other clusters the search for suspended records.
const metaSuspended = "suspended"

// suspendAccess suspends all tokens and shares. It deletes the login links, which may have been used since.
func (s *State) suspendAccess() {
	for _, l := range all[login](s) {
		remove(s, l)
	}
	for _, t := range s.Tokens() {
		t.Suspended = true
		put(s, t)
	}
	for _, n := range s.sharedSnapshots() {
		n.Share.Suspended, n.Share.Exempt = true, nil
		put(s, n)
	}
	s.setMeta(metaSuspended, 1)
}

func (s *State) sharedSnapshots() (snapshots []Snapshot) {
	s.scan(byShare, allUsers, "", func(_, id []byte) bool {
		snapshots = append(snapshots, s.snapshot(uuid.UUID(id)))
		return true
	})
	return snapshots
}

// SuspendedAccess returns the suspended tokens, including expired ones, and the snapshots whose shares are suspended.
func (s *State) SuspendedAccess() (tokens []Token, shared []Snapshot) {
	if s.meta(metaSuspended) == 0 {
		return nil, nil
	}

	tokens = slices.DeleteFunc(s.Tokens(), func(t Token) bool { return !t.Suspended })
	shared = slices.DeleteFunc(s.sharedSnapshots(), func(n Snapshot) bool { return !n.Share.Suspended })
	return tokens, shared
}

// AcceptRestoredAccess accepts a restore (see acceptance.go), and ends the suspension of all tokens and shares.
type AcceptRestoredAccess struct{}

func (AcceptRestoredAccess) apply(s *State) (any, error) {
	tokens, shared := s.SuspendedAccess()
	for _, t := range tokens {
		t.Suspended = false
		put(s, t)
	}
	for _, n := range shared {
		n.Share.Suspended, n.Share.Exempt = false, nil
		put(s, n)
	}

	must(s.bucket(bucketMeta).Delete([]byte(metaSuspended)))
	must(s.bucket(bucketMeta).Delete(keyUnaccepted))
	return nil, nil
}

// suspends reports whether a guest must wait for the acceptance.
func (h Share) suspends(guest string) bool { return h.Suspended && !slices.Contains(h.Exempt, guest) }

// continuing returns h with the suspension of the share that it replaces, except for the users that the owner has just
// named. The suspension ends with its last guest.
func (h Share) continuing(previous Share, named []string) Share {
	if !previous.Suspended {
		return h
	}

	exempt := slices.DeleteFunc(slices.Concat(previous.Exempt, named), func(user string) bool { return !h.includes(user) })
	slices.Sort(exempt)
	exempt = slices.Compact(exempt)
	if h.All || len(exempt) < len(h.Users) {
		h.Suspended, h.Exempt = true, exempt
	}
	return h
}

func (n Snapshot) errSuspended() error {
	return refuse(BadStatus, "the share of %s@%s is suspended since a restore of the metadata: ask an administrator to run %s", n.Path, n.Name, AcceptCommand)
}
