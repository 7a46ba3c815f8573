package fsm

import (
	"slices"
	"sort"
	"strings"
)

// A directory listing shows a user's own entries, and other users' directories that contain
// something of the user's. The root directory also shows RecycleBin, which holds every user's
// deleted volumes. A user's own entries form a group of the index byPossession and are paged like
// any other group. The few foreign directories are derived from the same index and merged in.
// Formats before 3 lack the index, so there every user sees every entry.

// ownerEntry returns the byPossession entry of a volume or directory.
func ownerEntry(owner, path, value string) indexEntry {
	dir, name := split(path)
	return indexEntry{byPossession, ownerGroup(owner, dir), name, value}
}

// ownerGroup returns the group of a user's entries in a directory.
func ownerGroup(user, dir string) string { return text(user) + text(dir) }

// listVisible returns one page of the entries of dir that user can see, sorted by name, and their
// total number.
func (s *State) listVisible(user, dir string, p Page) ([]File, int) {
	group, dirs := ownerGroup(user, dir), s.foreignDirs(user, dir)
	own := s.count(byPossession, group)
	// passed is the number of foreign directories that precede the page.
	passed := sort.Search(len(dirs), func(i int) bool { return s.rank(byPossession, group, dirs[i])+i >= p.Offset })
	found, offset := []File{}, p.Offset-passed
	follow := func(before func(name string) bool) {
		for ; passed < len(dirs) && len(found) < p.Limit && before(dirs[passed]); passed++ {
			f, ok := s.lookup(join(dir, dirs[passed]))
			if !ok {
				panic(damagef("an index entry refers to directory %q, which does not exist", join(dir, dirs[passed])))
			}
			found = append(found, f)
		}
	}
	if p.Limit > 0 && offset < own {
		s.scan(byPossession, group, s.seek(byPossession, group, offset), func(key, value []byte) bool {
			follow(func(name string) bool { return name < string(key) })
			if len(found) < p.Limit {
				found = append(found, s.file(value))
			}
			return len(found) < p.Limit
		})
	}
	follow(func(string) bool { return true })
	return found, own + len(dirs)
}

// foreignDirs returns the sorted names of the directories in dir that do not belong to user but
// contain something that does.
func (s *State) foreignDirs(user, dir string) (names []string) {
	if dir == "/" {
		_, bin := split(RecycleBin)
		names = append(names, bin)
	}
	// The groups of the user's entries below dir share a prefix. The scan visits one entry per
	// directory, or two, because "a-b" sorts between "a" and "a/b".
	below := text(user) + join(dir, "")
	for from := "\x01"; from != ""; {
		next := ""
		s.scan(byPossession, below, from, func(key, _ []byte) bool {
			end := strings.IndexAny(string(key), "/\x00")
			name := string(key[:end])
			if s.find(byPossession, ownerGroup(user, dir), name) == nil {
				names = append(names, name)
			}
			next = name + string(key[end]+1)
			return false
		})
		from = next
	}
	slices.Sort(names)
	return slices.Compact(names)
}
