package store

import (
	"bytes"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

// While the machine is short of memory, a store buffers no writes and caches little metadata.
func TestScarceMemory(t *testing.T) {
	buffer.SetScarce(true)
	defer buffer.SetScarce(false)
	opts := shortLived(vfstest.NewDisk())
	opts.CacheBytes = 256 << 20
	c := &client{Store: mustOpen(t, "", opts)}
	c.must(t, writeOp(ref10, 1, 0, filled(1, 1)))
	for seq := range chunk.Seq(400) { // about 10 MiB of resolved views
		snapshot := chunk.NewView(1, chunk.NewLineage().Freeze(seq+1), nil)
		if !bytes.Equal(c.mustRead(t, snapshot, 0, 0, 1), filled(1, 1)) {
			t.Fatalf("snapshot %d has the wrong content", seq+1)
		}
	}
	if n := c.index.CacheBytes(); n > 5<<20 {
		t.Errorf("%d bytes of metadata are cached, want about 4 MiB", n)
	}
}
