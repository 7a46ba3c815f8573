package store

import (
	"errors"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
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

// Clones share blocks of small writes, even buffered ones. The last layer to go frees them, and
// compaction leaves them alone.
func TestAnyBlockIsShared(t *testing.T) {
	t.Parallel()
	r, rng, content := newRig(t), newRand(4), distinct(1, chunk.PartBlocks)
	r.apply(writeOp(ref10, 1, 0, content))
	r.scribble(rng, 2, content, 20)
	r.save()
	r.scribble(rng, 3, content, 20)
	for clone := range chunk.VolumeID(3) {
		r.flatten(2+clone, frozen(1, 3, nil))
	}
	r.apply(deletion(ref10))
	r.save()
	if moved, err := r.compactPart(chunk.Ref{Volume: 2}, 0, anyScatter); moved > 0 || err != nil {
		t.Errorf("compaction moved %d shared blocks: %v", moved, err)
	}
	for clone := range chunk.VolumeID(3) {
		usage, err := r.Usage()
		lives, _, failed := r.Lives(Whole{ID: 4, UpTo: 1, Relatives: true}, 0, func(uint32) bool { return true })
		if _, _, part := lives.Blocks(); usage.Used != chunk.PartSize || err != nil || failed != nil || (part+2)/(chunk.PartBlocks/(3-uint64(clone))) != 1 {
			t.Errorf("with %d clones: %d bytes used, lives %v: %v, %v", 3-clone, usage.Used, lives, err, failed)
		}
		r.expect(head(2+clone), 0, 0, content)
		r.apply(deletion(chunk.Ref{Volume: 2 + clone}))
		r.expectSound()
	}
	r.save()
	if data, index := r.allocated(files.SlotFile), r.allocated(layout.IndexFile); data+index > 0 {
		t.Errorf("%d blocks of data and %d of the index are left", data, index)
	}
}

// Which blocks a flatten gives a clone, and in which layer, depends on the whole chunk of the parent.
// A replica that has lost some of those records must not guess: a resync would not find the
// difference.
func TestFlattenOfParentWithLostRecords(t *testing.T) {
	t.Parallel()
	for name, last := range map[string]chunk.Op{
		"another main layer":       writeOp(ref10, 2, mib, stamped(3, 1)),
		"zeros that may hide data": zeroOp(ref10, 2, 0, chunk.PartBlocks),
	} {
		r, peer, clone := newRig(t), newRig(t), chunk.Ref{Volume: 2}
		both := func(op chunk.Op) { r.apply(op); peer.apply(op) }
		both(writeOp(ref10, 1, 1, stamped(1, 3)))
		r.reopen()
		r.disk.Corrupt(layout.IndexFile, 0)
		both(writeOp(ref10, 2, 1, stamped(2, 1)))
		both(last)
		both(chunk.Op{Kind: chunk.OpFlatten, Ref: clone, Off: last.Off, Len: chunk.BlockSize, Views: []*chunk.View{frozen(2, 1, frozen(1, 2, nil))}})
		changes, err := r.Changes(0, chunk.Ref{}, 10, r.lsn)
		must(t, err)
		ours, _ := r.Digest(clone)
		theirs, _ := peer.Digest(clone)
		if !slices.Equal(ours, theirs) && !slices.ContainsFunc(changes, func(c chunk.Survey) bool { return c.Ref == clone }) {
			t.Errorf("%s: the clone has layers %v, the peer's %v, and a resync would skip it", name, ours, theirs)
		}
	}
}

// A flatten fills layer 1 if the parent has several layers. It must not do so for a view that misses that layer.
func TestFlattenNeverOverwritesOwnBlocks(t *testing.T) {
	t.Parallel()
	r, clone, parent := newRig(t), chunk.Ref{Volume: 2}, frozen(1, 2, nil)
	image := frozen(2, 1, parent)
	fresh := chunk.NewView(2, chunk.Lineage{{From: 0, To: 0}, {From: 3, To: 3}}, parent)
	views := []*chunk.View{fresh, image}
	r.apply(writeOp(ref10, 1, 0, distinct(1, 3)))
	r.apply(writeOp(clone, 1, 1, filled(7, 1)))
	if ops, err := r.Lacking(clone, views); len(ops) != 1 || err != nil {
		t.Errorf("with one layer in the parent: %d operations, %v", len(ops), err)
	}

	r.apply(writeOp(ref10, 2, 1, filled(2, 1)))
	if _, err := r.Lacking(clone, views); !errors.Is(err, chunk.ErrInvalid) {
		t.Errorf("with two layers in the parent: %v", err)
	}

	// The view hides the parent, but a purge frees its blocks before the flatten is applied.
	r.apply(writeOp(clone, 3, 0, distinct(3, 3)))
	ops, err := r.Lacking(clone, views)
	must(t, err)
	r.apply(chunk.Op{Kind: chunk.OpPurge, Ref: clone, UpTo: 3, Views: []*chunk.View{frozen(2, 1, nil)}})
	r.apply(ops[0])
	r.expect(image, 0, 1, filled(7, 1))
}
