package store

import (
	"bytes"
	"context"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

// If the power fails during a checkpoint, replay repeats a concurrent flatten. The checkpoint must
// not have freed its source, although that was purged.
func TestFreeingSparesWhatReplayNeeds(t *testing.T) {
	t.Parallel()
	for _, rewritten := range []bool{true, false} {
		for seed := range uint64(weight(60, 6)) {
			copyDuringCheckpoint(t, rewritten, seed)
		}
	}
}

// copyDuringCheckpoint flattens a clone and purges its parent amid a checkpoint
// that has something to free in the parent, soon loses power, and looks at the
// clone.
func copyDuringCheckpoint(t *testing.T, rewritten bool, seed uint64) {
	rng, d := newRand(seed), vfstest.NewDisk()
	var amid atomic.Pointer[func()] // what is to be done amid a checkpoint
	d.Interrupt(func(_, name string) {
		if strings.HasPrefix(name, files.Dir) {
			if do := amid.Swap(nil); do != nil {
				(*do)()
			}
		}
	})
	c := &client{Store: mustOpen(t, "", shortLived(d))}
	c.must(t, writeOp(ref10, 1, 0, filled(3, 1)))
	c.must(t, zeroOp(ref10, 1, 1, 1))
	purge := chunk.Op{Kind: chunk.OpPurge, Ref: ref10, UpTo: chunk.MaxSeq}
	if rewritten { // the head needs block 2, and the file with it
		c.must(t, writeOp(ref10, 1, 1, filled(1, 1)))
		c.must(t, writeOp(ref10, 2, 0, filled(2, 2)))
		purge.Views = []*chunk.View{head(1)}
	}
	want := c.mustRead(t, snapshotOf1, 0, 0, 3)
	do := func() {
		c.must(t, chunk.Op{
			Kind: chunk.OpFlatten, Ref: chunk.Ref{Volume: 2}, Len: chunk.MaxOp,
			Views: []*chunk.View{chunk.NewView(2, chunk.NewLineage().Freeze(1), snapshotOf1)},
		})
		c.must(t, purge)
		d.CutAfter(1 + rng.IntN(12))
	}
	amid.Store(&do)
	if err := c.Checkpoint(context.Background()); err != nil && !d.Lost() {
		t.Fatal(err)
	}
	d.CutAfter(1)
	c.Close()
	d.Lose(rng)
	c.Store = mustOpen(t, "", shortLived(d))
	if got := c.mustRead(t, head(2), 0, 0, 3); !bytes.Equal(got, want) {
		t.Fatalf("rewritten: %t, seed %d: the clone differs", rewritten, seed)
	}
}

// When a slot replaces scattered blocks, they are punched as one range. Live blocks between punched
// ones survive.
func TestScatteredBlocksAreFreedTogether(t *testing.T) {
	d := vfstest.NewDisk()
	c := openWithSlots(t, d)
	for b := 0; b < 2*part; b += 2 {
		c.must(t, writeOp(ref10, 1, b, filled(1, byte(b+1))))
	}
	c.must(t, writeOp(ref10, 1, part+1, filled(1, 9)))
	must(t, c.Checkpoint(t.Context()))
	data := stamped(1, part)
	c.must(t, writeOp(ref10, 1, 0, data))
	c.must(t, zeroOp(ref10, 1, part, 1))
	c.must(t, zeroOp(ref10, 1, part+4, 1))
	before := d.Count("punch layers")
	c.Committed(0, c.lsn)
	must(t, c.Checkpoint(t.Context()))
	if n := d.Count("punch layers") - before; n != 3 {
		t.Errorf("%d ranges were freed, want 3", n)
	}
	if got := c.mustRead(t, head(1), 0, 0, part); !bytes.Equal(got, data) {
		t.Error("the large data differs")
	}
	if got := c.mustRead(t, head(1), 0, part, 4); got[0] != 0 || got[chunk.BlockSize] != 9 || got[2*chunk.BlockSize] != part+3 {
		t.Error("the neighboring blocks changed")
	}
	must(t, c.Check(t.Context(), func(f Finding) { t.Error(f) }))
}
