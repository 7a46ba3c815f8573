package store

import (
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

// The number of flatten operations depends on the ranges that the clone reads from its parent.
func TestFlatteningFollowsTheData(t *testing.T) {
	t.Parallel()
	c := &client{Store: mustOpen(t, "", onDisk(vfstest.NewDisk()))}
	views := []*chunk.View{chunk.NewView(2, chunk.NewLineage().Freeze(1), snapshotOf1)}
	for index, blocks := range [][]int{{}, {7}, {7, 262}, {7, 263}, {0, 2000, 4095}} {
		parent, clone := chunk.Ref{Volume: 1, Index: uint32(index)}, chunk.Ref{Volume: 2, Index: uint32(index)}
		for _, b := range blocks {
			c.must(t, writeOp(parent, 1, b, filled(1, 1)))
		}
		ops, err := c.Lacking(clone, views)
		if want := []int{0, 1, 1, 2, 3}[index]; len(ops) != want || err != nil {
			t.Errorf("%d operations for blocks %v, %v; want %d", len(ops), blocks, err, want)
		}
		for _, op := range ops {
			c.must(t, op)
		}
		for _, b := range blocks {
			if got := c.mustRead(t, chunk.NewView(2, chunk.NewLineage(), nil), clone.Index, b, 1); got[0] != 1 {
				t.Errorf("block %d of %v is lacking in the clone", b, blocks)
			}
		}
		if ops, err := c.Lacking(clone, views); len(ops) > 0 || err != nil {
			t.Errorf("%d operations are left for blocks %v, %v", len(ops), blocks, err)
		}
	}
}
