package store

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/store/journal"
)

func TestMissingFile(t *testing.T) {
	t.Parallel()
	dir, device, aside := quickDir(t), quickDir(t), filepath.Join(quickDir(t), "file")
	s := mustOpen(t, dir, small)
	expect := func(path, want string) {
		t.Helper()
		must(t, os.Rename(path, aside))
		without := s.MissingFile()
		must(t, os.Rename(aside, path))
		if with := s.MissingFile(); without != want || with != "" {
			t.Errorf("the store misses %q without %s, and %q with it", without, path, with)
		}
	}

	for _, name := range []string{"format", "slots", "index", "index.db", journal.SegmentName(1)} {
		expect(filepath.Join(dir, name), name)
	}
	must(t, s.MoveJournal(t.Context(), device, 0))
	segment := filepath.Join(device, journal.SegmentName(s.journal.Last()))
	expect(segment, segment)
}
