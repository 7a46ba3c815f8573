package store_test

import (
	"bytes"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// Version 0.7.0 wrote these directories of format 8 with their journal devices. The archive "killed" is a copy of a
// running store, whose last two writes are only on the device.
func TestReleasedJournalDevice(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for _, end := range []string{"killed", "stopped"} {
		t.Run(end, func(t *testing.T) {
			dir := t.TempDir()
			if out, err := exec.Command("tar", "-xzf", "testdata/cec2ef06-"+end+".tar.gz", "-C", dir).CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
			opts := store.Options{ReserveBytes: 1 << 20, ScrubBytes: -1}
			opts.PinJournal = func(string) (vfs.FS, func() error, error) {
				return vfs.Dir(filepath.Join(dir, "device")), func() error { return nil }, nil
			}

			for _, journal := range []string{"/journals/1", ""} {
				s, err := store.Open(filepath.Join(dir, "drive"), opts)
				if err != nil {
					t.Fatal(err)
				}
				if status := s.JournalStatus(); status.Dir != journal || status.Fault != nil {
					t.Errorf("status %+v, want the journal in %q", status, journal)
				}
				expectReleasedBlocks(t, s)
				if err := s.MoveJournal(t.Context(), "", 0); err != nil {
					t.Error(err)
				}
				if err := s.Close(); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}

func expectReleasedBlocks(t *testing.T, s *store.Store) {
	t.Helper()
	for seq, blocks := range map[chunk.Seq][]byte{1: {1, 1, 1, 1, 0, 0}, 2: {1, 2, 1, 1, 0, 3}} {
		view := chunk.NewView(1, chunk.Lineage{{To: seq}}, nil)
		got := make([]byte, chunk.BlockSize)
		for i, want := range blocks {
			err := s.ReadAt(view, chunk.Ref{Volume: 1}, got, uint32(i*chunk.BlockSize))
			if err != nil || bytes.Count(got, []byte{want}) != len(got) {
				t.Errorf("sequence number %d, block %d: %d, %v, want %d", seq, i, got[0], err, want)
			}
		}
	}
	if err := s.Check(t.Context(), func(f store.Finding) { t.Error(f) }); err != nil {
		t.Error(err)
	}
}
