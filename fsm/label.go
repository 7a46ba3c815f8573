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
	if err := cmp.Or(checkUser(c.User), checkPath(c.Path)); err != nil {
		return nil, err
	}
	if len(c.Label) > maxLabel || !utf8.ValidString(c.Label) {
		return nil, refuse(InvalidArgument, "label of %d bytes: must be valid UTF-8 of at most %d bytes", len(c.Label), maxLabel)
	}
	v, err := s.liveVolume(c.User, c.Path)
	if err != nil || v.Label == c.Label {
		return nil, err
	}
	v.Label = c.Label
	put(s, v)
	return nil, nil
}
