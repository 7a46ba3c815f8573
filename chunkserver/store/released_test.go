package store

import (
	"context"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A directory left by a killed process of format 4 or 5 has the right content, and
// stays intact in use. import_test.go has aged directories.
func TestEarlyDirectories(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for _, archive := range []string{"testdata/233ac66.tar.gz", "testdata/e9f4634.tar.gz"} {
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
				c.lsn = lastOf(c.Store, 7).Last
				if c.lsn < 6 {
					t.Errorf("the history ends at %d", c.lsn)
				}
				c.must(t, writeOp(ref10, 2, 20, filled(1, 9)))
				must(t, c.Close())
			}
		})
	}
}
