package store

import (
	"errors"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// A range reads as zeros only if the view has no data there, whichever layer or volume that data is in.
func TestReadsZeros(t *testing.T) {
	t.Parallel()
	r, clone := newRig(t), chunk.Ref{Volume: 2}
	cloned := chunk.NewView(2, chunk.NewLineage(), frozen(1, 1, nil))
	rolledBack := chunk.NewView(1, chunk.NewLineage().Freeze(1).Rollback(3), nil)
	expect := func(what string, view *chunk.View, first, n int, want bool) {
		t.Helper()
		if got := r.ReadsZeros(view, chunk.Ref{Volume: view.Volume()}, uint32(first*chunk.BlockSize), uint32(n*chunk.BlockSize)); got != want {
			t.Errorf("%s reads as zeros: %v, want %v", what, got, want)
		}
	}
	expect("an empty chunk", head(1), 0, chunk.Blocks, true)
	r.apply(writeOp(ref10, 1, 100, stamped(1, 1)))
	r.apply(writeOp(ref10, 2, 200, stamped(2, 1)))
	expect("the range before a block", head(1), 0, 100, true)
	expect("the range between two blocks", head(1), 101, 99, true)
	expect("a range that ends in an older layer's block", head(1), 0, 101, false)
	expect("a block of the parent", cloned, 100, 1, false)
	expect("a block that the parent got after the clone", cloned, 200, 1, true)
	expect("a block that a rollback has abandoned", rolledBack, 200, 1, true)

	r.apply(zeroOp(ref10, 2, 100, 1))
	expect("a block that is already hidden", head(1), 100, 1, true)
	expect("a block that only an abandoned layer hides", rolledBack, 100, 1, false)
	r.flatten(clone.Volume, cloned.Parent())
	expect("a flattened block", head(2), 100, 1, false)

	r.reopen()
	r.disk.Spoil(layout.IndexFile, 1) // the pages are in order of volume
	expect("a part in a corrupt page", head(2), 101, 1, false)
	r.apply(writeOp(clone, 2, 64, stamped(3, 1)))
	expect("a part whose record is lost", head(2), 101, 1, false)
	expect("a part that has never had a record", head(2), 0, 64, true)
}

// awaitCost repeats WriteCost until the store knows the cost, as a gateway repeats its write.
func (r *rig) awaitCost(op chunk.Op, views []*chunk.View) (cost Cost) {
	r.t.Helper()
	var err error
	polltest.Await(r.t, "the cost of a write", func() bool {
		cost, err = r.WriteCost(&op, views)
		return !errors.Is(err, chunk.ErrNotReady)
	})
	must(r.t, err)
	return cost
}

// An overwrite in a new layer replaces the blocks that only the head reads.
func TestWriteCost(t *testing.T) {
	t.Parallel()
	r, clone := newRig(t), chunk.Ref{Volume: 2}
	const block = chunk.BlockSize
	expect := func(what string, op chunk.Op, views []*chunk.View, want Cost) {
		t.Helper()
		if got := r.awaitCost(op, views); got != want {
			t.Errorf("%s costs %+v, want %+v", what, got, want)
		}
	}
	op := writeOp(ref10, 3, 0, stamped(9, 4))
	alone, first, second := frozen(1, 3, nil), frozen(1, 1, nil), frozen(1, 2, nil)
	rolledBack := chunk.NewView(1, first.Lineage().Rollback(3).Freeze(3), nil)
	expect("the first write to a chunk", op, nil, Cost{Growth: 4 * block, Index: block})

	r.apply(writeOp(ref10, 1, 0, stamped(1, 2)))
	r.apply(writeOp(ref10, 2, 1, stamped(2, 2)))
	r.save()
	expect("a write without views", op, nil, Cost{Growth: 4 * block, Covers: true})
	expect("a write without snapshots", op, []*chunk.View{alone}, Cost{Growth: block, Replaced: 3 * block})
	expect("a write with an old snapshot", op, []*chunk.View{alone, first}, Cost{Growth: 2 * block, Replaced: 2 * block, Covers: true})
	expect("a write with a new snapshot", op, []*chunk.View{alone, second}, Cost{Growth: 4 * block, Covers: true})
	expect("a write after a rollback", op, []*chunk.View{rolledBack, second}, Cost{Growth: 3 * block, Replaced: block, Covers: true})

	r.flatten(clone.Volume, first)
	r.save()
	expect("a write over blocks that a clone shares", op, []*chunk.View{alone}, Cost{Growth: 2 * block, Replaced: 2 * block, Covers: true})
	inClone, ofClone := writeOp(clone, 1, 0, stamped(9, 2)), []*chunk.View{frozen(2, 1, nil)}
	expect("a write over inherited blocks", inClone, ofClone, Cost{Growth: 2 * block, Covers: true})
	r.apply(deletion(ref10))
	r.save()
	expect("the same without the parent", inClone, ofClone, Cost{Replaced: 2 * block})
}

// Layer 1 of a flattened clone has both inherited blocks and the clone's own. Until a checkpoint has counted the
// flatten's references, both look unshared. An overwrite of either must still get its true cost.
func TestWriteCostRightAfterAFlatten(t *testing.T) {
	t.Parallel()
	const block, own, inLayer0, inLayer1 = chunk.BlockSize, 9, 1, 0
	clone, parent := chunk.Ref{Volume: 2}, frozen(1, 2, nil)
	onlyHead := []*chunk.View{frozen(clone.Volume, 2, nil)}
	onlyOnDemand := func(o *Options) { o.CheckpointBytes, o.FreeEvery = 1<<30, time.Hour }

	for _, c := range []struct {
		name  string
		seq   chunk.Seq
		block int
		want  Cost
	}{
		{"its own block", 1, own, Cost{}},
		{"its own block from a new layer", 2, own, Cost{Replaced: block}},
		{"a block that layer 1 has inherited", 1, inLayer1, Cost{Growth: block}},
		{"a block that layer 0 has inherited", 2, inLayer0, Cost{Growth: block, Covers: true}},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newRig(t, onlyOnDemand)
			defer r.Close()
			r.apply(writeOp(ref10, 1, inLayer0, stamped(1, 4)))
			r.apply(writeOp(ref10, 2, inLayer1, stamped(2, 1))) // the parent's smaller layer goes to layer 1
			r.apply(writeOp(clone, 1, own, stamped(3, 1)))
			r.save()
			r.flatten(clone.Volume, parent)

			if got := r.awaitCost(writeOp(clone, c.seq, c.block, stamped(4, 1)), onlyHead); got != c.want {
				t.Errorf("the overwrite costs %+v, want %+v", got, c.want)
			}
		})
	}
}

// A flatten neither delays the overwrites in other chunks, nor makes them count as growth.
func TestWriteCostBesideAFlatten(t *testing.T) {
	t.Parallel()
	r, clone, parent := newRig(t), chunk.Ref{Volume: 2}, frozen(1, 1, nil)
	r.apply(writeOp(ref10, 1, 0, stamped(1, 1)))
	r.flatten(clone.Volume, parent)
	r.save()

	overwrite := writeOp(clone, 1, 9, stamped(2, 1))
	r.apply(overwrite)
	r.flatten(clone.Volume+1, parent)
	if got, err := r.WriteCost(&overwrite, nil); got != (Cost{}) || err != nil {
		t.Errorf("the overwrite of a flattened clone's own block costs %+v, %v", got, err)
	}
}

// Without a view, a trim is useless only if neither its volume nor a possible parent has data in the chunk.
func TestTrimCost(t *testing.T) {
	t.Parallel()
	r, clone := newRig(t), chunk.Ref{Volume: 2}
	expect := func(what string, op chunk.Op, bytes uint64, useful bool) {
		t.Helper()
		if gotBytes, gotUseful := r.TrimCost(0, &op); gotBytes != bytes || gotUseful != useful {
			t.Errorf("%s costs %d bytes, and is useful: %v", what, gotBytes, gotUseful)
		}
	}
	expect("a trim of an empty chunk", zeroOp(clone, 1, 0, chunk.Blocks), chunk.BlockSize, false)
	r.apply(zeroOp(clone, 1, 0, chunk.Blocks))
	expect("its repetition in a new layer", zeroOp(clone, 2, 0, chunk.Blocks), chunk.BlockSize, false)
	r.apply(writeOp(ref10, 1, 0, stamped(1, 1)))
	for range 2 {
		expect("a trim over a possible parent", zeroOp(clone, 2, 0, 1), chunk.BlockSize, true)
		expect("a trim over an older layer", zeroOp(ref10, 2, 0, 1), chunk.BlockSize, true)
		expect("a trim within its layer's entry", zeroOp(ref10, 1, 0, 1), 0, true)
		r.reopen()
	}
}
