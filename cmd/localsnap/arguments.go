package main

import (
	"fmt"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/bytesize"
	"github.com/localsnap/localsnap/fsm"
)

// growth is a new size or, with a leading +, an increment to the current size.
type growth struct {
	size  bytesize.GiB
	added bool
}

func (g *growth) UnmarshalText(text []byte) error {
	size, added := strings.CutPrefix(string(text), "+")
	g.added = added
	return g.size.UnmarshalText([]byte(size))
}

// snapshotName names a snapshot as NBD exports do: PATH@NAME.
type snapshotName struct{ file, name string }

func (s *snapshotName) UnmarshalText(text []byte) error {
	file, name := fsm.SplitSnapshot(string(text))
	if file == "" || name == "" {
		return fmt.Errorf("invalid snapshot name %q: use VOLUME@NAME, such as /vol@monday", text)
	}
	*s = snapshotName{file, name}
	return nil
}

func (s snapshotName) String() string { return s.file + "@" + s.name }

// source names a snapshot or, if name is empty, the current content of a volume.
type source struct{ file, name string }

func (s *source) UnmarshalText(text []byte) error {
	if file, _ := fsm.SplitSnapshot(string(text)); file == string(text) {
		*s = source{file: file}
		return nil
	}
	var named snapshotName
	if err := named.UnmarshalText(text); err != nil {
		return err
	}
	*s = source(named)
	return nil
}

func (s source) String() string {
	if s.name == "" {
		return s.file
	}
	return snapshotName(s).String()
}

// taskID is the UUID of a task.
type taskID string

func (t *taskID) UnmarshalText(text []byte) error {
	if _, err := uuid.ParseBytes(text); err != nil {
		return fmt.Errorf("invalid task UUID %q; see localsnap task list", text)
	}
	*t = taskID(text)
	return nil
}
