package store

import (
	"testing"
	"testing/synctest"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

// A write needs no space only for the blocks that its own layer holds, and shares with no other.
func TestGrowth(t *testing.T) {
	t.Parallel()
	r, clone := newRig(t), chunk.Ref{Volume: 2}
	expect := func(what string, op chunk.Op, blocks uint64) {
		t.Helper()
		if got := r.awaitCost(op, nil).Growth; got != blocks*chunk.BlockSize {
			t.Errorf("%s grows by %d bytes, want %d blocks", what, got, blocks)
		}
	}
	r.apply(writeOp(ref10, 1, 62, stamped(1, 4)))
	expect("an overwrite of buffered blocks", writeOp(ref10, 1, 62, stamped(2, 4)), 0)
	r.reopen()
	expect("an overwrite of saved blocks", writeOp(ref10, 1, 62, stamped(2, 4)), 0)
	expect("a longer write", writeOp(ref10, 1, 61, stamped(2, 7)), 3)
	expect("an overwrite after a snapshot", writeOp(ref10, 2, 62, stamped(2, 4)), 4)
	r.apply(zeroOp(ref10, 1, 62, 1))
	expect("an overwrite after a trim", writeOp(ref10, 1, 62, stamped(2, 4)), 1)

	// The flatten puts the blocks of the parent's smaller layer into layer 1, which the clone also writes to.
	r.apply(writeOp(ref10, 2, 0, stamped(3, 1)))
	r.flatten(clone.Volume, frozen(1, 2, nil))
	r.save()
	expect("an overwrite of a shared block", writeOp(clone, 1, 0, stamped(4, 1)), 1)
	r.apply(deletion(ref10))
	r.save()
	expect("an overwrite of a block that is no longer shared", writeOp(clone, 1, 0, stamped(4, 1)), 0)
}

// The journal of a nearly full store stays small, and its segments come from the reserve.
func TestOverwritesKeepTheSpaceForData(t *testing.T) {
	t.Parallel()
	const segment, reserve, room = 4 << 20, 256 << 20, 96 << 20
	disk := vfstest.NewDisk()
	disk.Leave(reserve + room)
	c := &client{Store: mustOpen(t, "", Options{FS: disk, SegmentBytes: segment, ReserveBytes: reserve, ScrubBytes: -1})}
	op := writeOp(ref10, 1, 1, stamped(1, 60))
	free := func() uint64 {
		usage, err := c.Usage()
		must(t, err)
		return usage.Room.Bytes
	}
	for range 8 * minCheckpointBytes / len(op.Data) {
		c.must(t, op)
		c.Committed(0, c.lsn)
		if left := free(); left < room/2 {
			t.Fatalf("after %d overwrites, %d bytes are free", c.lsn, left)
		}
	}
	must(t, c.Checkpoint(t.Context()))
	if left := free(); left < room-3*segment || left > room-2*segment {
		t.Errorf("%d bytes are free, want %d less two segments and a little data", left, room)
	}
}

// The unsaved index records count with an estimate, so a store that seems starved saves them at once. Any other waits.
func TestStarvedStoreTakesCheckpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, func(o *Options) { o.CheckpointBytes = 0 })
		for index := range uint32(32) {
			r.apply(writeOp(chunk.Ref{Volume: 1, Index: index}, 1, 0, filled(1, 1)))
		}
		for _, starved := range []bool{false, true} {
			r.disk.Occupy(starved)
			r.disk.Interrupt(func(string, string) { r.disk.Occupy(false) }) // the checkpoint itself has space
			usage, err := r.Usage()
			must(t, err)
			synctest.Wait()
			if n := r.checkpoints.Seen().Count; usage.Starved != starved || (n > 0) != starved {
				t.Errorf("%d checkpoints after the usage %+v", n, usage)
			}
		}
	})
}

// A client may send its next write as soon as it has the reply. The space of the previous one must not count twice then.
func TestAcknowledgedWriteCountsOnce(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	load := make(chan chunk.Room, 1)
	entry := chunk.Entry{Epoch: 1, LSN: 1, Op: writeOp(ref10, 1, 0, distinct(1, mib))}

	must(t, appendLent(r.Store, entry, func(error) { load <- r.journal.Load() }))

	if got := <-load; got != (chunk.Room{}) {
		t.Errorf("at the reply, the journal still claims %+v", got)
	}
}
