package fsm

import (
	"cmp"
	"strings"

	"github.com/localsnap/localsnap/internal/quote"
)

// The API, the command line and the gateway apply the checks in this file to new names. Commands do
// not: existing volumes and users keep their names, and every server must apply a log the same way
// as the versions that predate these rules.

// Visible reports whether r is visible when printed. Invisible characters can make a name look like
// another one, or disguise the rest of a line.
func Visible(r rune) bool { return quote.Visible(r) }

// CheckNewPath validates the path of a new volume or directory. Only the last element is checked
// for invisible characters, because the parent directories already exist.
func CheckNewPath(path string) error {
	return cmp.Or(checkPath(path), checkVisible(path[strings.LastIndexByte(path, '/')+1:]))
}

// CheckNewSnapshot validates the name of a new snapshot.
func CheckNewSnapshot(name string) error { return cmp.Or(checkSnapshot(name), checkVisible(name)) }

// CheckNewUser validates the name of a new user or guest.
func CheckNewUser(name string) error {
	return cmp.Or(checkUser(name), checkVisible(name), CheckNoPattern(name))
}

// CheckNoPattern rejects a name that looks like the pattern of a manager's tenants. A quota or a share for that name
// would apply to none of the tenants.
func CheckNoPattern(user string) error {
	if strings.HasSuffix(user, "*") {
		return refuse(InvalidArgument, "%.64q is a pattern, but this request takes a user's name, which cannot end in *: name each user", user)
	}
	return nil
}

// CheckNewName validates any other new name, such as that of a host, zone, device or hold owner.
func CheckNewName(name string) error { return cmp.Or(checkName(name), checkVisible(name)) }

// checkVisible rejects a name that could be mistaken for another one.
func checkVisible(name string) error {
	if strings.TrimSpace(name) != name {
		return refuse(InvalidArgument, "%+q begins or ends with a space, so it would look like another name", name)
	}
	if at := strings.IndexFunc(name, func(r rune) bool { return !Visible(r) }); at >= 0 {
		return refuse(InvalidArgument, "%+q has an invisible character at byte %d, so it would look like another name", name, at)
	}
	return nil
}
