package store

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

func TestIdleStoreShrinksItsCache(t *testing.T) {
	t.Parallel()
	var size atomic.Int64
	size.Store(small.CacheBytes)
	opts := onDisk(vfstest.NewDisk())
	opts.CurrentCacheBytes, opts.FreeEvery = size.Load, 10*time.Millisecond
	c := &client{Store: mustOpen(t, "", opts)}
	for index := range uint32(20) {
		c.must(t, writeOp(chunk.Ref{Volume: 1, Index: index}, 1, 0, filled(1, 1)))
	}
	must(t, c.Checkpoint(context.Background()))

	before := c.index.CacheBytes()
	size.Store(before / 2)
	polltest.Await(t, "a smaller cache", func() bool { return c.index.CacheBytes() < before/2 })
}
