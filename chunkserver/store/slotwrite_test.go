package store

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// withSlots returns options for a store on d whose journal takes the largest write.
func withSlots(d *vfstest.Disk) Options {
	o := onDisk(d)
	o.SegmentBytes = 1<<20 + 64<<10
	return o
}

// openWithSlots opens a store that has large data in slots.
func openWithSlots(t *testing.T, d *vfstest.Disk) *client {
	t.Helper()
	c := &client{Store: mustOpen(t, "", withSlots(d))}
	c.lsn = lastOf(c.Store, 0).Last
	return c
}

// killed ends the process of c, and returns the next one's store, with the entries of which it
// found that they may have to be sent again.
func (c *client) killed(t *testing.T, d *vfstest.Disk) []chunk.Entry {
	t.Helper()
	d.Kill(c.Store)
	c.Store = mustOpen(t, "", withSlots(d))
	return lastOf(c.Store, 0).Tail
}

const part = chunk.PartBlocks

func slotPages(d *vfstest.Disk) int { return len(d.Unshared()[files.SlotFile]) }

// leftInSlots purges a chunk and returns the number of blocks still allocated in slots once
// all reclaimable space is freed.
func (c *client) leftInSlots(t *testing.T, d *vfstest.Disk, ref chunk.Ref) int {
	t.Helper()
	c.must(t, chunk.Op{Kind: chunk.OpPurge, Ref: ref, UpTo: chunk.MaxSeq})
	c.Committed(0, c.lsn)
	must(t, c.Checkpoint(context.Background()))
	d.Occupy(true) // free slots don't keep their room then
	must(t, c.Checkpoint(context.Background()))
	return slotPages(d)
}

func TestLargeDataIsWrittenOnce(t *testing.T) {
	d := vfstest.NewDisk()
	c := openWithSlots(t, d)
	before := c.journal.Written()
	data := stamped(1, 4*part)
	c.must(t, writeOp(ref10, 1, 2*part, data))
	if n := c.journal.Written() - before; n > 8<<10 {
		t.Errorf("%d bytes went to the journal", n)
	}
	if slotPages(d) != 4*part {
		t.Errorf("%d blocks are in slots", slotPages(d))
	}
	for range 2 {
		if got := c.mustRead(t, head(1), 0, 2*part, 4*part); !bytes.Equal(got, data) {
			t.Error("read returned the wrong data")
		}
		c.killed(t, d)
	}
}

// Slot writes use O_DIRECT whatever the buffer's alignment.
func TestLargeWritesUseDirectIO(t *testing.T) {
	for _, skewed := range []int{0, 1} {
		d := vfstest.NewDisk()
		c := openWithSlots(t, d)
		want := stamped(1, part)
		data := vfs.Buffer(chunk.PartSize + chunk.BlockSize)[skewed:][:len(want)]
		copy(data, want)
		c.must(t, writeOp(ref10, 1, 0, data))
		if n := d.Count("pass " + files.SlotFile); n != 1 {
			t.Errorf("skewed by %d: %d writes used O_DIRECT", skewed, n)
		}
		if got := c.mustRead(t, head(1), 0, 0, part); !bytes.Equal(got, want) {
			t.Errorf("skewed by %d: read returned the wrong data", skewed)
		}
	}
}

// Whole parts are read with O_DIRECT, adjacent slots in one call.
func TestLargeReadsUseDirectIO(t *testing.T) {
	d := vfstest.NewDisk()
	c := openWithSlots(t, d)
	want := stamped(1, 4*part)
	c.must(t, writeOp(ref10, 1, 0, want))
	read := func(first, n, passes int) {
		t.Helper()
		before := d.Count("pass " + files.SlotFile)
		if got := c.mustRead(t, head(1), 0, first, n); !bytes.Equal(got, want[first*chunk.BlockSize:][:len(got)]) {
			t.Errorf("%d blocks at %d have the wrong content", n, first)
		}
		if got := d.Count("pass "+files.SlotFile) - before; got != passes {
			t.Errorf("%d blocks from %d on: %d reads used O_DIRECT, want %d", n, first, got, passes)
		}
	}
	overwrite := func(first, n int) {
		data := stamped(uint64(1000+first), n)
		c.must(t, writeOp(ref10, 1, first, data))
		copy(want[first*chunk.BlockSize:], data)
	}
	read(0, 4*part, 1)
	read(1, part, 0)
	read(part-1, 2*part+2, 1)
	overwrite(0, 1)
	overwrite(part+7, part/2-1)
	read(0, 4*part, 1)

	d.Corrupt(files.SlotFile, 3*chunk.PartSize+5*chunk.BlockSize)
	var damage *DamageError
	if err := c.ReadAt(head(1), ref10, vfs.Buffer(chunk.PartSize), 3*chunk.PartSize); !errors.As(err, &damage) || damage.Block != 3*part+5 {
		t.Errorf("a damaged block in a slot: %v", err)
	}
}

// Data is durable before the entry that references its slot is journaled.
func TestSlotDataPrecedesItsEntry(t *testing.T) {
	d := vfstest.NewDisk()
	c := openWithSlots(t, d)
	journaled, synced := c.journal.Written(), false
	d.Interrupt(func(op, name string) {
		if op+" "+name != "sync "+files.SlotFile {
			return
		}
		synced = true
		if n := c.journal.Written(); n != journaled {
			t.Errorf("%d bytes were journaled before", n-journaled)
		}
	})
	c.must(t, writeOp(ref10, 1, 0, filled(part, 1)))
	d.Interrupt(nil)
	if !synced {
		t.Error("the data was never synced")
	}
}

// Until an entry is committed, its slot is not reused and it can be resent unchanged, despite
// overwrites and checkpoints. Then the slot is freed.
func TestSlotIsKeptUntilCommit(t *testing.T) {
	d := vfstest.NewDisk()
	c := openWithSlots(t, d)
	var sent []chunk.Op
	do := func(op chunk.Op) {
		c.must(t, op)
		sent = append(sent, op)
	}
	for round := range 3 {
		for i := range 3 {
			do(writeOp(ref10, 1, 0, stamped(uint64(10*round+i+1), part)))
			do(writeOp(ref10, 1, i, filled(1, byte(i))))
			do(zeroOp(ref10, 1, 0, part))
			must(t, c.Checkpoint(context.Background()))
		}
		tail := c.killed(t, d)
		if len(tail) != len(sent) {
			t.Fatalf("round %d: %d entries can be sent again, want %d", round, len(tail), len(sent))
		}
		for i, e := range tail {
			if !bytes.Equal(e.Op.Data, sent[i].Data) {
				t.Errorf("round %d: entry %d has other data", round, e.LSN)
			}
		}
	}
	c.Committed(0, c.lsn)
	must(t, c.Checkpoint(context.Background()))
	if left := slotPages(d); left > 0 {
		t.Errorf("%d blocks are left in slots when all is committed", left)
	}
}

// During small writes, unreferenced slots wait a bounded time for a checkpoint.
func TestSlotsWaitBesideSmallWrites(t *testing.T) {
	d := vfstest.NewDisk()
	o := withSlots(d)
	o.CheckpointBytes, o.FreeEvery = 1<<30, time.Hour
	c := &client{Store: mustOpen(t, "", o)}
	must(t, c.Checkpoint(context.Background()))
	for range 2 {
		c.must(t, writeOp(ref10, 1, 0, filled(part, 1)))
	}
	if !c.canFreeSpace(1) {
		t.Error("an unreferenced slot does not trigger a checkpoint")
	}
	c.must(t, writeOp(ref10, 1, part, filled(1, 1)))
	if c.canFreeSpace(1) || !c.canFreeSpace(slotFreeTicks) {
		t.Errorf("beside small writes: freed at once %t, later %t", c.canFreeSpace(1), c.canFreeSpace(slotFreeTicks))
	}
}

// Open does not read the slots of committed entries.
func TestReplayTakesMetadataOnly(t *testing.T) {
	d := vfstest.NewDisk()
	c := openWithSlots(t, d)
	c.must(t, writeOp(ref10, 1, 0, filled(part, 1)))
	c.Committed(0, c.lsn)
	c.lsn++ // its entry says what is committed
	must(t, await(func(done func(error)) error {
		e := chunk.Entry{Epoch: 1, LSN: c.lsn, Commit: c.lsn - 1, Op: writeOp(ref10, 1, 0, filled(1, 2))}
		return c.Append(context.Background(), []chunk.Entry{e}, done)
	}))
	d.Kill(c.Store)
	d.Fail("read " + files.SlotFile)
	c.Store = mustOpen(t, "", withSlots(d))
	d.Heal()
	if got := c.mustRead(t, head(1), 0, 0, 2); !bytes.Equal(got, append(filled(1, 2), filled(1, 1)...)) {
		t.Error("read returned the wrong data")
	}
}

// The power fails at each step of a slot write. Slots without an entry are free afterward.
func TestClaimsWithoutEntryAreFreed(t *testing.T) {
	t.Parallel()
	for n := 1; n < 12; n++ {
		d := vfstest.NewDisk()
		c := openWithSlots(t, d)
		d.CutAfter(n)
		acknowledged := 0
		for i := range 4 {
			if c.do(writeOp(ref10, 1, i*part, filled(part, 1))) == nil {
				acknowledged++
			}
		}
		c.Close()
		d.Lose(newRand(uint64(n)))
		c.Store = mustOpen(t, "", withSlots(d))
		c.lsn = lastOf(c.Store, 0).Last
		if int(c.lsn) < acknowledged {
			t.Errorf("power lost at %d: %d writes of %d are there", n, c.lsn, acknowledged)
		}
		must(t, miscounted(c.Store))
		if left := c.leftInSlots(t, d, ref10); left > 0 {
			t.Errorf("power lost at %d: %d blocks in slots are left after everything was deleted", n, left)
		}
	}
}

// If there is no space for slots, the data goes to the journal.
func TestFullDiskHasNoSlots(t *testing.T) {
	d := vfstest.NewDisk()
	o := withSlots(d)
	o.ReserveBytes = 8 << 20 * reserveShare
	c := &client{Store: mustOpen(t, "", o)}
	c.must(t, writeOp(ref10, 1, part, filled(part, 1)))
	d.Occupy(true)
	c.must(t, writeOp(ref10, 1, 0, filled(2*part, 2)))
	if got := c.mustRead(t, head(1), 0, 0, 2*part); !bytes.Equal(got, filled(2*part, 2)) {
		t.Error("read returned the wrong data")
	}
}

// A flattened clone shares its parent's slots until both are deleted.
func TestFlattenedCloneSharesSlots(t *testing.T) {
	d := vfstest.NewDisk()
	c := openWithSlots(t, d)
	data := stamped(1, 2*part)
	c.must(t, writeOp(ref10, 1, 0, data))
	c.must(t, writeOp(ref10, 1, 1, filled(1, 2)))
	copy(data[chunk.BlockSize:], filled(1, 2))
	must(t, c.Checkpoint(context.Background()))
	parent := chunk.NewView(1, chunk.NewLineage().Freeze(1), nil)
	clone := chunk.Ref{Volume: 2}
	frozen := chunk.NewView(2, chunk.NewLineage().Freeze(1), parent)
	c.must(t, chunk.Op{Kind: chunk.OpFlatten, Ref: clone, Len: chunk.MaxOp, Views: []*chunk.View{frozen}})
	if slotPages(d) != 2*part+1 {
		t.Errorf("%d blocks are in slots", slotPages(d))
	}
	c.must(t, chunk.Op{Kind: chunk.OpPurge, Ref: ref10, UpTo: chunk.MaxSeq})
	c.Committed(0, c.lsn)
	must(t, c.Checkpoint(context.Background()))
	c.killed(t, d)
	if got := c.mustRead(t, head(2), 0, 0, 2*part); !bytes.Equal(got, data) {
		t.Error("the clone has the wrong content when its parent is gone")
	}
	if left := c.leftInSlots(t, d, clone); left > 0 {
		t.Errorf("%d blocks in slots are left after both were deleted", left)
	}
}

// Whole-part overwrites request a checkpoint to free the replaced slots.
func TestReplacedSlotsRequestCheckpoint(t *testing.T) {
	t.Parallel()
	const little, plenty = 512 << 20, 64 << 30
	for _, test := range []struct {
		name          string
		latency       time.Duration
		free          int64
		others, their int // other writes, and the blocks of each
		want          bool
	}{
		{"little free space", fastSSD, little, 0, 0, true},
		{"plenty of free space", fastSSD, plenty, 0, 0, false},
		{"a consumer SSD", consumerSSD, plenty, 0, 0, true},
		{"a hard disk", hardDisk, plenty, 0, 0, false},
		{"a few small writes", fastSSD, little, fewSmallWrites, 1, true},
		{"many small writes", fastSSD, little, fewSmallWrites + 1, 1, false},
		{"many parts in the journal", hardDisk, little, fewSmallWrites + 1, part, true},
	} {
		r := newRig(t, onHardDisk, withLatency(test.latency), func(o *Options) {
			o.CheckpointBytes, o.FreeEvery = 1<<30, time.Hour
		})
		r.disk.Leave(test.free)
		r.save()
		must(t, r.lockCheckpoint(t.Context())) // so that no checkpoint satisfies the request
		r.demandCheckpoint()
		polltest.Await(t, "the checkpoint goroutine to wait for the lock", func() bool { return len(r.due) == 0 })
		for range test.others {
			r.apply(writeOp(chunk.Ref{Volume: 2}, 1, 0, filled(test.their, 1)))
		}
		const parts = 8
		data := filled(parts*part, 1)
		for range maxUnreferencedSlots/parts + 1 {
			r.writeTogether(data, chunk.MaxOp)
		}
		if requested := len(r.due) > 0; requested != test.want {
			t.Errorf("%s: checkpoint requested: %t", test.name, requested)
		}
		r.unlockCheckpoint()
		must(t, r.Close())
	}
}

// Replay writes back, and must not take the slot of a later record for that.
func TestReplayKeepsSlotsOfLaterRecords(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.apply(writeOp(ref10, 1, 0, distinct(1, 3)))
	r.apply(writeOp(ref10, 1, mib, distinct(100, chunk.PartBlocks)))
	r.disk.Kill(r.Store)
	r.opts.CacheBytes = 1 // each write is written back at once
	r.Store = mustOpen(t, "", r.opts)
	r.expectSound()
	r.expect(head(1), 0, mib, distinct(100, chunk.PartBlocks))
}

// A rebuilt database must not free a slot that only an uncommitted entry refers to, because that may have to be resent.
func TestRebuildKeepsSlotsOfTail(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.must(t, writeOp(ref10, 1, 0, filled(part, 1)))
	r.must(t, writeOp(ref10, 1, 0, filled(part, 2)))
	must(t, requestRebuild(r.disk))
	r.reopen()

	r.must(t, writeOp(ref10, 1, 0, filled(part, 3)))
	r.reopen()
	if state := lastOf(r.Store, 0); state.Corrupt != 0 || !bytes.Equal(state.Tail[0].Op.Data, filled(part, 1)) {
		t.Errorf("the first entry has lost its data; the tail is corrupt up to entry %d", state.Corrupt)
	}
}

func TestRejectedAppendFreesItsSlots(t *testing.T) {
	t.Parallel()
	r, write := newRig(t), writeOp(ref10, 1, 0, filled(part, 1))
	if err := appendLent(r.Store, chunk.Entry{Epoch: 1, LSN: 7, Op: write}, func(error) {}); !errors.Is(err, chunk.ErrInvalid) {
		t.Fatalf("an entry that skips LSNs returns %v", err)
	}
	r.save()

	r.apply(write)
	if at := r.locate(t, ref10, 1, 0); at != 0 {
		t.Errorf("the next write begins at block %d, so the first slot is still claimed", at)
	}
}
