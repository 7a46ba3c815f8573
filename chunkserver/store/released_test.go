package store

import (
	"context"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

var release = flag.String("release", "", "make TestReleasedDirectories write this version's directory to testdata/NAME.tar.gz")

// A directory left by a killed process of each release has the right content, and stays intact in
// use and through the conversion to format 7.
func TestReleasedDirectories(t *testing.T) {
	t.Parallel()
	if *release != "" {
		writeRelease(t, *release)
	}
	archives, err := filepath.Glob("testdata/*.tar.gz")
	must(t, err)
	if len(archives) < 2 {
		t.Errorf("only %q", archives)
	}
	for _, archive := range archives {
		t.Run(filepath.Base(archive), func(t *testing.T) {
			t.Parallel()
			dir := quickDir(t)
			if out, err := exec.Command("tar", "-xzf", archive, "-C", dir).CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
			for round := range 3 {
				c := &client{Store: mustOpen(t, dir, small), copyset: 7}
				if round == 1 {
					must(t, c.Convert(t.Context()))
				}
				for volume, want := range map[chunk.VolumeID][]byte{
					1: {1, 1, 1, 2, 1, 0, 1, 3, 1, 1, 0},
					2: {1, 4, 1, 1, 1, 1, 1, 1, 1, 1, 0}, // a clone of 1 as it was first, flattened
				} {
					p := c.mustRead(t, head(volume), 0, 0, len(want))
					for block := range want {
						if got := p[block*chunk.BlockSize]; got != want[block] {
							t.Errorf("volume %d, block %d: %d, want %d", volume, block, got, want[block])
						}
					}
				}
				must(t, c.Check(context.Background(), func(f Finding) { t.Error(f) }))
				if c.lsn = lastOf(c.Store, 7).Last; c.lsn < 6 {
					t.Errorf("the history ends at %d", c.lsn)
				}
				c.must(t, writeOp(ref10, 2, 20, filled(1, 9)))
				must(t, c.Close())
			}
		})
	}
}

func writeRelease(t *testing.T, name string) {
	running := quickDir(t)
	opts := small
	opts.SegmentBytes = 64 << 10
	c := &client{Store: mustOpen(t, running, opts), copyset: 7}
	must(t, c.Convert(t.Context()))
	c.must(t, writeOp(ref10, 1, 0, filled(10, 1)))
	must(t, c.Checkpoint(context.Background()))
	snapshot := chunk.NewView(1, chunk.NewLineage().Freeze(1), nil)
	clone := chunk.NewView(2, chunk.NewLineage().Freeze(1), snapshot)
	c.must(t, writeOp(ref10, 2, 3, filled(1, 2)))
	c.must(t, zeroOp(ref10, 2, 5, 1))
	c.must(t, chunk.Op{Kind: chunk.OpFlatten, Ref: chunk.Ref{Volume: 2}, Len: chunk.MaxOp, Views: []*chunk.View{clone}})
	must(t, c.Checkpoint(context.Background()))
	c.must(t, writeOp(ref10, 2, 7, filled(1, 3)))
	c.must(t, writeOp(chunk.Ref{Volume: 2}, 1, 1, filled(1, 4)))
	must(t, os.MkdirAll("testdata", 0o755))
	archive, err := filepath.Abs(filepath.Join("testdata", name+".tar.gz"))
	must(t, err)
	// Killed now, it leaves all that it has written.
	if out, err := exec.Command("tar", "-czSf", archive, "--owner=0", "--group=0", "-C", running, ".").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}
