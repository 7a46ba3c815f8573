package store

import (
	"errors"
	"path/filepath"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
)

// MissingFile returns a file that the next [Open] needs and that another program has deleted, or "". The store can
// still use such a file through its open handle. The name is relative to the store, unless it is on a journal device.
// MissingFile may wait for the drive.
func (s *Store) MissingFile() string {
	for _, name := range slices.Concat(s.data.Names(), s.pages.Names(), []string{layout.IndexDBFile, layout.FormatFile}) {
		if errors.Is(layout.RequireFile(s.fs, name), ErrDamaged) {
			return name
		}
	}

	name, onDevice := s.journal.MissingSegment()
	if devices := s.format.Get().Needs(); onDevice && len(devices) > 0 {
		return filepath.Join(devices[0], name)
	}
	return name
}
