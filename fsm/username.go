package fsm

import (
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/internal/warning"
)

// The state has no list of users, because a certificate can name any user. So a command cannot refuse a misspelled
// name, although the meant user then keeps an access, or lacks one. From format 13 on, the command warns instead.
const nameWarningFormat = 13

// A nameWarning is the value of a command that names users. It may be empty.
type nameWarning string

// shareWarning joins the warnings about the share of n that are not empty, after the name of n.
func shareWarning(n Snapshot, warnings ...string) string {
	return warning.About(n.Path+"@"+n.Name, warnings...)
}

// warnOfLists returns a warning about the names that look like lists of names, or "".
func warnOfLists(users []string) string {
	var odd []string
	for _, name := range users {
		if strings.Contains(name, ",") || strings.ContainsFunc(name, unicode.IsSpace) {
			odd = append(odd, name)
		}
	}

	if len(odd) == 0 {
		return ""
	}
	return warning.NameLikeList.With(quoteUsers(odd))
}

// warnOfStrangers returns a warning about the users that a share did not name, or "". rest is what remains of the share.
func warnOfStrangers(users []string, share, rest Share) string {
	strangers := slices.DeleteFunc(slices.Clone(users), share.includes)
	if len(strangers) == 0 {
		return ""
	}

	if !rest.IsZero() {
		return warning.OtherGuestsRemain.With(quoteUsers(strangers), quoteUsers(rest.Users))
	}
	return warning.NoGuest.With(quoteUsers(strangers))
}

// WarnOfUnknown returns a warning about those users that have no token, quota, volume or directory, or "". Only
// administrators may see it, because an owner may not learn which users exist.
func (s *State) WarnOfUnknown(users ...string) string {
	unknown := slices.DeleteFunc(slices.Clone(users), func(user string) bool {
		return user == Root || s.isKnown(user)
	})
	if len(unknown) == 0 {
		return ""
	}
	return warning.UnknownUsers.With(quoteUsers(unknown), english.PluralWord(len(unknown), "has", "have"))
}

// HasUser reports whether the state has any record of a user, also as a guest.
func (s *State) HasUser(user string) bool {
	if checkUser(user) != nil {
		return false
	}

	isGuest := false
	s.scan(byShare, text(user), "", func(_, _ []byte) bool {
		isGuest = true
		return false
	})
	return isGuest || s.isKnown(user) || s.Disabled(user)
}

func (s *State) isKnown(user string) bool {
	return s.hasQuota(user) || s.ownsFile(user) || len(s.TokensOf(user)) > 0
}

func (s *State) hasQuota(user string) bool {
	a := s.account(user)
	return a.Quota != 0 || a.SpaceQuota != 0
}

func (s *State) ownsFile(user string) (found bool) {
	s.scan(byPossession, text(user), "", func(_, _ []byte) bool {
		found = true
		return false
	})
	return found
}

func quoteUsers(users []string) string {
	var quoted []string
	for _, name := range users {
		quoted = append(quoted, fmt.Sprintf("%.64q", name))
	}
	return abridge(quoted)
}
