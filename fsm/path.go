package fsm

import (
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	maxName = 255  // maximum bytes in a path element, snapshot name or user name
	maxPath = 4096 // bytes
)

// checkPath validates a path. It accepts only the canonical form.
func checkPath(path string) error {
	switch {
	case !strings.HasPrefix(path, "/"):
		return refuse(InvalidArgument, "path %q is not absolute", path)
	case len(path) > maxPath:
		return refuse(InvalidArgument, "path of %d bytes: at most %d are allowed", len(path), maxPath)
	case path == "/":
		return nil
	}
	for part := range strings.SplitSeq(path[1:], "/") {
		if err := checkName(part); err != nil {
			return refuse(InvalidArgument, "path %q: %v", path, err)
		}
	}
	return nil
}

// checkNew validates the path of a new volume.
func checkNew(path string) error {
	if err := checkPath(path); err != nil {
		return err
	}
	if path == "/" {
		return refuse(InvalidArgument, "/ is the root directory")
	}
	if _, name := split(path); strings.Contains(name, "@") {
		return refuse(InvalidArgument, "volume %q: the name must not contain @, which denotes a snapshot", path)
	}
	return nil
}

// checkSnapshot validates the name of a snapshot.
func checkSnapshot(name string) error {
	if err := checkName(name); err != nil {
		return refuse(InvalidArgument, "snapshot %q: %v", name, err)
	}
	if strings.ContainsAny(name, "/@") {
		return refuse(InvalidArgument, "snapshot %q: the name must not contain / or @", name)
	}
	return nil
}

// checkGroup validates the name of a group.
func checkGroup(name string) error {
	if err := checkName(name); err != nil {
		return refuse(InvalidArgument, "group %.300q: %v", name, err)
	}
	if strings.ContainsAny(name, "/@") {
		return refuse(InvalidArgument, "group %q: the name must not contain / or @", name)
	}
	return nil
}

// checkUser validates the name of a user.
func checkUser(user string) error {
	if err := checkName(user); err != nil {
		return refuse(InvalidArgument, "user %q: %v", user, err)
	}
	return nil
}

// checkGiven applies check to an optional value, unless it is empty.
func checkGiven(value string, check func(string) error) error {
	if value == "" {
		return nil
	}
	return check(value)
}

// checkName applies the rules that all names share.
func checkName(name string) error {
	switch {
	case name == "":
		return refuse(InvalidArgument, "the name is empty")
	case name == "." || name == "..":
		return refuse(InvalidArgument, "%q is not a valid name", name)
	case len(name) > maxName:
		return refuse(InvalidArgument, "name of %d bytes: at most %d are allowed", len(name), maxName)
	case !utf8.ValidString(name):
		return refuse(InvalidArgument, "the name is not valid UTF-8")
	case strings.ContainsFunc(name, unicode.IsControl):
		return refuse(InvalidArgument, "the name contains a control character")
	}
	return nil
}

// split splits a path into its directory and its last element.
func split(path string) (dir, name string) {
	i := strings.LastIndexByte(path, '/')
	return path[:max(i, 1)], path[i+1:]
}

// join is the inverse of split.
func join(dir, name string) string {
	if dir == "/" {
		return dir + name
	}
	return dir + "/" + name
}
