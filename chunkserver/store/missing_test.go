package store

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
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

// A backup causes checkpoints, because it deletes its snapshots. Those must not stop a store that has no files.
func TestCheckpointWithoutFiles(t *testing.T) {
	t.Parallel()
	dir := quickDir(t)
	c := &client{Store: mustOpen(t, dir, specimenOptions())}
	for c.journal.Last() < 5 {
		c.must(t, writeOp(ref10, 1, 0, filled(8, 1)))
	}
	c.Committed(0, c.lsn)
	polltest.Await(t, "the deletion of all files", func() bool { return os.RemoveAll(dir) == nil }) // a segment may appear meanwhile

	must(t, c.Checkpoint(t.Context()))
	c.mustRead(t, head(1), 0, 0, 8)
}
