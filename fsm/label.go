package fsm

import (
	"cmp"
	"unicode/utf8"
)

// maxLabel is the maximum length of a label in bytes. It fits a Kubernetes namespace and name.
const maxLabel = 320

// LabelVolume sets a volume's label, which tells operators what the volume is used for. An empty
// label removes it.
type LabelVolume struct {
	User  string
	Path  string
	Label string
}

func (c LabelVolume) apply(s *State) (any, error) {
	if err := cmp.Or(checkUser(c.User), checkPath(c.Path), checkLabel(c.Label)); err != nil {
		return nil, err
	}
	v, err := s.liveVolume(c.User, c.Path)
	if err != nil || v.Label == c.Label {
		return nil, err
	}
	v.Label = c.Label
	put(s, v)
	return nil, nil
}

func checkLabel(label string) error {
	if len(label) > maxLabel || !utf8.ValidString(label) {
		return refuse(InvalidArgument, "label of %d bytes: must be valid UTF-8 of at most %d bytes", len(label), maxLabel)
	}
	return nil
}

// labelGroup returns the group of byLabel that a user sees. It has the label's length, because a label may
// contain any byte.
func labelGroup(user, label string) string { return text(user) + number(uint64(len(label))) + label }

// labelEntries omits the volumes in /RecycleBin, because a cleanup would delete those permanently.
func (v Volume) labelEntries() []indexEntry {
	if v.Label == "" || v.Trash != nil || v.Purging {
		return nil
	}

	entries := []indexEntry{{byLabel, labelGroup(Root, v.Label), v.Path, fileRef(isVolume, v.ID)}}
	if v.User != Root {
		entries = append(entries, indexEntry{byLabel, labelGroup(v.User, v.Label), v.Path, fileRef(isVolume, v.ID)})
	}
	return entries
}

// Labeled returns one page of a user's volumes that have a label, sorted by path, and their total number. Root
// sees those of all users. The page's offset counts from the first path that is greater than after.
func (s *State) Labeled(user, label, after string, p Page) (files []File, total int, err error) {
	if err := cmp.Or(checkUser(user), checkLabel(label), checkGiven(after, checkPath)); err != nil {
		return nil, 0, err
	}
	if !s.hasIndex(byLabel) {
		return nil, 0, errNotUpgraded
	}

	group := labelGroup(user, label)
	files, total = page(s, byLabel, group, p.skip(s.rank(byLabel, group, text(after))), s.file, nil)
	return files, total, nil
}
