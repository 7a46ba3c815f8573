package fsm

import "cmp"

// maxPersistentVolume is the maximum size of a PersistentVolume as JSON, in bytes.
const maxPersistentVolume = 4096

// PersistentVolume is what Kubernetes needs to use a volume. The cluster only stores it. client.PersistentVolume
// documents the fields.
type PersistentVolume struct {
	Name             string `json:",omitempty"`
	Namespace, Claim string

	StorageClass    string   `json:",omitempty"`
	AttributesClass string   `json:",omitempty"`
	AccessModes     []string `json:",omitempty"`
	Block           bool     `json:",omitempty"`
	FSType          string   `json:",omitempty"`
	MountOptions    []string `json:",omitempty"`
	ReadOnly        bool     `json:",omitempty"`

	MkfsOptions   string `json:",omitempty"`
	Migratable    bool   `json:",omitempty"`
	ReplayJournal bool   `json:",omitempty"`

	StageSecret   string `json:",omitempty"`
	PublishSecret string `json:",omitempty"`
	ExpandSecret  string `json:",omitempty"`
}

// SetPersistentVolume replaces the PersistentVolume of a volume.
type SetPersistentVolume struct {
	User   string
	Path   string
	Record PersistentVolume
}

func (c SetPersistentVolume) apply(s *State) (any, error) {
	if err := cmp.Or(checkUser(c.User), checkPath(c.Path)); err != nil {
		return nil, err
	}
	if size := len(marshalJSON(c.Record)); size > maxPersistentVolume {
		return nil, refuse(InvalidArgument, "the PersistentVolume of %s has %d bytes; the limit is %d", c.Path, size, maxPersistentVolume)
	}
	v, err := s.liveVolume(c.User, c.Path)
	if err != nil {
		return nil, err
	}
	v.PersistentVolume = &c.Record
	put(s, v)
	return nil, nil
}
