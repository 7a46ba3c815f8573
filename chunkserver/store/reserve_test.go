package store

import (
	"bytes"
	"context"
	"errors"
	"path"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// Journaled records are applied on a disk that other programs have filled, even after a kill or a
// power failure. The reserve is refilled when space returns.
func TestReserve(t *testing.T) {
	t.Parallel()
	for seed := range testseed.Range(t, 8) {
		d := vfstest.NewDisk()
		opts := onDisk(d)
		opts.ReserveBytes = 32 << 20 * reserveShare
		c := &client{Store: mustOpen(t, "", opts)}
		whole := c.reserve.Room()
		if want := (chunk.Room{Bytes: 32 << 20, Files: 32}); whole != want {
			t.Fatalf("%+v in reserve, want %+v", whole, want)
		}
		d.Occupy(true)
		const chunks = 10
		for index := range uint32(chunks) {
			c.must(t, writeOp(chunk.Ref{Volume: 1, Index: index}, 1, 0, filled(4, 1)))
		}
		d.Kill(c.Store)
		if seed%2 == 0 {
			d.Lose(newRand(seed))
		}
		c.Store = mustOpen(t, "", opts)
		for index := range uint32(chunks) {
			if got := c.mustRead(t, head(1), index, 0, 4); !bytes.Equal(got, filled(4, 1)) {
				t.Error("an acknowledged write is lost")
			}
		}
		must(t, c.Checkpoint(context.Background()))
		if left := c.reserve.Room(); left.Files >= whole.Files {
			t.Errorf("%+v in reserve after it was needed", left)
		}
		d.Occupy(false)
		must(t, c.Checkpoint(context.Background()))
		if now := c.reserve.Room(); now != whole {
			t.Errorf("reserve is %+v after space was freed, want it refilled", now)
		}
	}
}

// An idle store refills its reserve soon after space returns, because the disk may fill again
// before the next checkpoint.
func TestReserveComesBack(t *testing.T) {
	t.Parallel()
	d := vfstest.NewDisk()
	opts := onDisk(d)
	opts.ReserveBytes, opts.FreeEvery = 8<<20*reserveShare, time.Millisecond
	c := &client{Store: mustOpen(t, "", opts)}
	defer c.Close()
	whole := c.reserve.Room()
	d.Occupy(true)
	for index := uint32(0); c.reserve.Room() == whole; index++ {
		c.must(t, writeOp(chunk.Ref{Volume: 1, Index: index}, 1, 0, filled(4, 1)))
	}
	d.Occupy(false)
	polltest.Await(t, "the reserve to refill", func() bool { return c.reserve.Room() == whole })
}

// An operation that the reserve cannot cover is not journaled, because a record that cannot be
// applied would prevent Open.
func TestNothingIsJournaledWithoutRoom(t *testing.T) {
	d := vfstest.NewDisk()
	opts := onDisk(d)
	opts.ReserveBytes = 4 << 20 * reserveShare
	c := &client{Store: mustOpen(t, "", opts)}
	c.must(t, writeOp(ref10, 1, 0, filled(1, 1)))
	d.Occupy(true)
	var err error
	for index := uint32(1); err == nil && index < 5000; index++ {
		err = c.do(writeOp(chunk.Ref{Volume: 1, Index: index}, 1, 0, filled(1, 1)))
	}
	if !errors.Is(err, unix.ENOSPC) || !errors.Is(err, ErrStopped) {
		t.Fatalf("writes to a full disk: %v", err)
	}
	d.Kill(c.Store)
	c.Store = mustOpen(t, "", opts)
	c.lsn = lastOf(c.Store, 0).Last
	c.must(t, chunk.Op{Kind: chunk.OpPurge, Ref: ref10, UpTo: chunk.MaxSeq})
	must(t, c.Checkpoint(context.Background()))
}

// Trims fill a disk until the store stops, as they did before they were admitted. The store then starts again, serves
// reads, and deletes the trimmed volume, even if the deletion needs a new segment.
func TestIndexUsesUpTheReserve(t *testing.T) {
	t.Parallel()
	const segment, batch = 2 << 20, 100
	d := vfstest.NewDisk()
	d.PermitSparseLogs()
	opts := onDisk(d)
	opts.SegmentBytes, opts.ReserveBytes, opts.CheckpointBytes = segment, 16<<20, -1
	c := &client{Store: mustOpen(t, "", opts)}
	c.must(t, writeOp(ref10, 1, 0, filled(1, 1)))
	polltest.Await(t, "the next segment", func() bool { return slices.Contains(d.Names(journal.Dir), path.Base(journal.SegmentName(2))) })
	d.Leave(1 << 20)
	var trimmed uint32
	for err := error(nil); err == nil; err = c.Checkpoint(t.Context()) {
		var entries []chunk.Entry
		for range batch {
			c.lsn++
			entries = append(entries, chunk.Entry{Epoch: 1, LSN: c.lsn, Op: zeroOp(chunk.Ref{Volume: 2, Index: trimmed}, 1, 0, chunk.Blocks)})
			trimmed++
		}
		done := make(chan error, 1)
		must(t, c.Append(t.Context(), entries, func(err error) { done <- err }))
		must(t, <-done)
		c.Committed(0, c.lsn)
	}
	if err := c.Err(); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("the store was stopped by %v", err)
	}

	restart := func() {
		d.Kill(c.Store)
		d.Lose(newRand(uint64(c.lsn)))
		c.Store = mustOpen(t, "", opts)
		if got := c.mustRead(t, head(1), 0, 0, 1); !bytes.Equal(got, filled(1, 1)) {
			t.Error("an acknowledged write is lost")
		}
		must(t, c.Checkpoint(t.Context()))
	}
	restart()
	for index := range trimmed {
		c.must(t, deletion(chunk.Ref{Volume: 2, Index: index}))
		c.Committed(0, c.lsn)
		if c.journal.Last() == 2 && index%100 == 0 {
			restart()
		}
	}
	must(t, c.Checkpoint(t.Context()))
	if usage, err := c.Usage(); err != nil || usage.Starved || c.journal.Last() == 1 {
		t.Errorf("after the deletion, in segment %d: %+v, %v", c.journal.Last(), usage, err)
	}
	must(t, c.Check(t.Context(), func(f Finding) { t.Error(f) }))
}
