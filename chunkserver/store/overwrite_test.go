package store

import (
	"bytes"
	"slices"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
)

// writeBack writes the buffered blocks to the data file, without a checkpoint.
func (r *rig) writeBack() {
	r.t.Helper()
	must(r.t, r.change(r.Store.writeBack))
	must(r.t, r.buffer.Wait())
}

// Random overwrites neither scatter a volume nor take space, and a power failure during their
// write-back loses none of them.
func TestOverwritesStayInPlace(t *testing.T) {
	t.Parallel()
	r, rng, content := newRig(t), newRand(8), distinct(1, mib)
	r.apply(writeOp(ref10, 1, 0, content))
	r.save()
	for range 4 {
		r.scribble(rng, 1, content, 50)
		r.expect(head(1), 0, 0, content)
		r.writeBack()
		r.disk.Kill(r.Store)
		r.disk.Lose(rng)
		r.Store = mustOpen(t, "", r.opts)
		r.expect(head(1), 0, 0, content)
	}
	r.save()
	before := r.reads.Load()
	r.expect(head(1), 0, 0, content)
	if reads, blocks := r.reads.Load()-before, r.allocated(files.SlotFile); reads != 1 || blocks != mib {
		t.Errorf("the MiB takes %d reads and %d blocks", reads, blocks)
	}
	r.expectSound()
}

// A write does not reach a block that another layer shares, whenever the sharing is saved.
func TestSharedBlocksAreNotOverwritten(t *testing.T) {
	t.Parallel()
	for _, when := range []string{"before the checkpoint", "during the checkpoint", "after the checkpoint"} {
		t.Run(when, func(t *testing.T) {
			r, content := newRig(t), distinct(1, chunk.PartBlocks)
			r.apply(writeOp(ref10, 1, 0, content))
			r.save()
			r.flatten(2, frozen(1, 1, nil))
			overwrite := func() { r.apply(writeOp(ref10, 1, 0, stamped(100, 1))) }
			switch when {
			case "before the checkpoint":
				overwrite()
			case "during the checkpoint":
				r.applying.Lock()
				changes := r.index.Capture()
				r.applying.Unlock()
				overwrite()
				must(t, r.index.WritePages(changes))
				must(t, r.update(func(tx *bbolt.Tx) error { return r.index.Save(tx, changes) }))
				r.index.Saved(changes)
			default:
				r.reopen()
				overwrite()
			}
			r.writeBack()
			r.expect(head(2), 0, 0, content)
			r.expect(head(1), 0, 0, stamped(100, 1))
		})
	}
}

// The slot of an uncommitted entry keeps its content, because the entry may be sent again.
func TestUncommittedSlotsAreNotOverwritten(t *testing.T) {
	t.Parallel()
	for _, saved := range []bool{false, true} {
		r, content := newRig(t), distinct(1, chunk.PartBlocks)
		r.apply(writeOp(ref10, 1, chunk.PartBlocks, content))
		r.save()
		r.must(t, writeOp(ref10, 1, 0, content))
		if saved {
			r.save()
		}
		r.must(t, writeOp(ref10, 1, 0, stamped(100, 1)))
		r.writeBack()
		r.reopen()
		tail := r.Copysets()[0].Tail
		if !slices.ContainsFunc(tail, func(e chunk.Entry) bool { return e.Op.Off == 0 && bytes.Equal(e.Op.Data, content) }) {
			t.Errorf("the %d entries of the tail lack the large write", len(tail))
		}
	}
}

// A block that is overwritten between its lookup and its read is not corrupt.
func TestReadBesideOverwrite(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.apply(writeOp(ref10, 1, 0, distinct(1, chunk.PartBlocks)))
	r.save()
	stamp := uint64(100)
	overwrite := func() {
		stamp++
		r.apply(writeOp(ref10, 1, 0, stamped(stamp, 1)))
		r.writeBack()
	}
	r.beforeRead.Store(&overwrite)
	r.expect(head(1), 0, 0, stamped(101, 1))
	r.beforeRead.Store(&overwrite)
	if block, err := r.Block(ref10, 1, 0); err != nil || stampOf(block) != 102 {
		t.Errorf("Block: %v", err)
	}
}

// Compaction does not bring back a block that was overwritten after it had read it.
func TestCompactionBesideOverwrite(t *testing.T) {
	t.Parallel()
	r, content := newRig(t), distinct(1, chunk.PartBlocks)
	r.apply(writeOp(ref10, 1, 0, content))
	for _, i := range []int{0, 10, 20} {
		r.apply(writeOp(ref10, 2, i, blockOf(content, i)))
		r.save()
	}
	overwrite := func() {
		copy(content, stamped(100, 1))
		r.apply(writeOp(ref10, 2, 0, blockOf(content, 0)))
	}
	skipFirst := func() { r.beforeRead.Store(&overwrite) }
	r.beforeRead.Store(&skipFirst)
	if moved, err := r.compactPart(ref10, 0, anyScatter); moved == 0 || err != nil || stampOf(blockOf(content, 0)) != 100 {
		t.Fatalf("compaction moved %d blocks: %v", moved, err)
	}
	r.expect(head(1), 0, 0, content)
}
