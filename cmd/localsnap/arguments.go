package main

import (
	"fmt"
	"io"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// volumeSize is the size of a volume before it is rounded up.
type volumeSize struct {
	text  string
	bytes bytesize.Bytes
}

func (s *volumeSize) UnmarshalText(text []byte) error {
	s.text = string(text)
	return s.bytes.UnmarshalText(text)
}

// round returns the size of the volume, and prints a note if that differs.
func (s volumeSize) round(exact bool, notes io.Writer) uint64 {
	if note := bytesize.VolumeRounding(s.text, exact); note != "" {
		fmt.Fprintln(notes, "note:", note)
	}
	return uint64(s.bytes.Volume(exact))
}

// growth is a new size or, with a leading +, an increment to the current size.
type growth struct {
	size  volumeSize
	added bool
}

func (g *growth) UnmarshalText(text []byte) error {
	size, added := strings.CutPrefix(string(text), "+")
	g.added = added
	return g.size.UnmarshalText([]byte(size))
}

// from returns the new size of a volume that has before bytes, and prints a note if it is rounded up.
func (g growth) from(before uint64, exact bool, notes io.Writer) uint64 {
	switch {
	case !g.added:
		return g.size.round(exact, notes)
	case !exact:
		return before + g.size.round(false, notes)
	}
	return uint64((bytesize.Bytes(before) + g.size.bytes).Volume(true))
}

// snapshotName names a snapshot as NBD exports do: PATH@NAME.
type snapshotName struct{ file, name string }

func (s *snapshotName) UnmarshalText(text []byte) error {
	file, name := chunk.SplitSnapshot(string(text))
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
	if file, name := chunk.SplitSnapshot(string(text)); name == "" && !chunk.OmitsSnapshot(file) {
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
		return fmt.Errorf("invalid task UUID %q: localsnap task list shows the UUIDs", text)
	}
	*t = taskID(text)
	return nil
}
