package chunkserver

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

// writeTo returns a write of one block to a chunk.
func writeTo(index, off uint32, fill byte) chunk.Op {
	op := write(off, fill)
	op.Ref.Index = index
	return op
}

// filledCell returns a cell in epoch 1 whose chunks 0 to 2 each have one block, filled with their
// index plus one.
func filledCell(t *testing.T, n int) *cell {
	cell := newCell(t, n)
	cell.configure(cell.config(0, 1, 1))
	client := cell.client(1)
	for index := range uint32(3) {
		client.retry(func() error { return client.submit(0, 1, writeTo(index, 0, byte(1+index))) })
	}
	for _, h := range cell.hosts {
		polltest.Await(t, "the commit point", func() bool { return h.server.store.Trusted(0) >= 4 })
	}
	return cell
}

// loseRecords restarts a chunkserver of a filledCell with corrupt index pages for some chunks.
func (c *cell) loseRecords(id chunk.ChunkserverID, indices ...int64) {
	c.t.Helper()
	c.reopen(id, func(o *store.Options) {
		o.ScrubBytes = -1 // only requests find the corruption
		file, err := os.OpenFile(filepath.Join(c.hosts[id-1].dir, "index"), os.O_WRONLY, 0)
		for _, index := range indices { // the pages are in order of chunk
			_, failed := file.WriteAt([]byte("corrupt"), index*chunk.BlockSize)
			err = errors.Join(err, failed)
		}
		if err := errors.Join(err, file.Close()); err != nil {
			c.t.Fatal(err)
		}
	})
}

// readChunk reads a block of a chunk, and retries temporary errors.
func (c *client) readChunk(epoch chunk.Epoch, index, off uint32) (block []byte, err error) {
	c.retry(func() error {
		r := wire.Read{Epoch: epoch, Index: index, Off: off, Len: chunk.BlockSize, View: []byte(head().Key())}
		if block, err = c.call(wire.KindRead, r.Append(nil), nil); errors.Is(err, chunk.ErrNotReady) {
			return err
		}
		return nil
	})
	return block, err
}

func (c *client) expectChunk(epoch chunk.Epoch, index uint32) {
	c.t.Helper()
	if block, err := c.readChunk(epoch, index, 0); err != nil || !bytes.Equal(block, writeTo(index, 0, byte(1+index)).Data) {
		c.t.Fatalf("read of chunk %d: %.4x, %v", index, block, err)
	}
}

// awaitIdentical waits until the given hosts have restored their records, and compares chunks 0 to 2.
func (c *cell) awaitIdentical(hosts ...*host) {
	c.t.Helper()
	for index := range uint32(3) {
		ref := chunk.Ref{Volume: volume, Index: index}
		for _, h := range hosts {
			polltest.Await(c.t, "restored records", func() bool {
				_, err := h.server.store.Digest(ref)
				return err == nil
			})
		}
		for _, h := range hosts[1:] {
			sameChunk(c.t, hosts[0], h, ref)
		}
	}
}

// Each request finds a range that only another member has, although no replica is complete and the third
// is out. All stay in sync, and report the corruption.
func TestRequestsRestoreLostRecords(t *testing.T) {
	t.Parallel()
	clone := chunk.NewView(volume+1, chunk.NewLineage(), chunk.NewView(volume, chunk.NewLineage().Freeze(1), nil))
	requests := map[string]func(*cell, *client) error{
		"read": func(_ *cell, c *client) error { c.expectChunk(2, 0); return nil },
		"block status": func(_ *cell, c *client) error {
			r := wire.Read{Epoch: 2, Len: chunk.BlockSize, View: []byte(head().Key())}
			reply, err := c.call(wire.KindExtents, r.Append(nil), nil)
			if want := wire.AppendExtents(nil, []wire.Extent{{Len: chunk.BlockSize, Data: true}}); err == nil && !bytes.Equal(reply, want) {
				return fmt.Errorf("extents %x, want %x", reply, want)
			}
			return err
		},
		"diff": func(_ *cell, c *client) error {
			d := wire.Diff{Pool: 1, Root: volume, Until: 3, Room: 1 << 10, Epochs: map[chunk.CopysetID]chunk.Epoch{0: 2}, View: head()}
			reply, err := c.call(wire.KindDiff, d.Append(nil), nil)
			want := chunk.Diff{Next: 3}
			for index := range uint32(3) {
				want.Add(index, &chunk.BlockSet{1})
			}
			if err == nil && !bytes.Equal(reply, want.Append(nil)) {
				return fmt.Errorf("diff %x, want %x", reply, want.Append(nil))
			}
			return err
		},
		"flatten": func(cell *cell, _ *client) error {
			req := wire.Flatten{Epoch: 2, Volume: volume + 1, Chunks: []uint32{0}, Views: [][]byte{[]byte(clone.Key())}}
			if err := cell.ask(1, wire.KindFlatten, req, new(wire.Flattened)); err != nil {
				return err
			}
			blocks, err := cell.hosts[0].server.store.DataBlocks(chunk.Part{Ref: chunk.Ref{Volume: volume + 1}})
			if blocks != 1 {
				return fmt.Errorf("the clone has blocks %x: %v", blocks, err)
			}
			return nil
		},
	}
	for name, request := range requests {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				cell := filledCell(t, 3)
				cell.loseRecords(1, 0)
				cell.loseRecords(2, 1)
				cell.configure(cell.without(0, 2, 1, 3, chunk.Out))
				client := cell.client(1)
				client.retry(func() error { return request(cell, client) })
				cell.await("a report of the corruption", func() bool { return cell.signs[1].Damage.Search.Suspect })
				client.expectChunk(2, 1)
				cell.awaitIdentical(cell.hosts[:2]...)
			})
		})
	}
}

// A secondary gets a record that the primary has lost too from the third member.
func TestRecordIsRestoredThroughThePrimary(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := filledCell(t, 3)
		cell.loseRecords(1, 0)
		cell.loseRecords(2, 0)
		cell.configure(cell.config(0, 2, 1))
		secondary := cell.hosts[1].server.known(0)
		cell.client(1).retry(func() error { return secondary.restore(t.Context(), chunk.Ref{Volume: volume}) })
		cell.awaitIdentical(cell.hosts...)
	})
}

// Writes, discards and purges continue in a part while both kinds of member restore it.
// The writes never pause, so virtual time would not pass.
func TestRestoreBesideWrites(t *testing.T) {
	t.Parallel()
	cell, rng := filledCell(t, 3), testseed.Rand(t, 0)
	cell.loseRecords(1, 0)
	cell.loseRecords(2, 0)
	cell.configure(cell.config(0, 2, 1))
	client, ref := cell.client(1), chunk.Ref{Volume: volume}
	client.mustWrite(0, 2, chunk.BlockSize, 9)
	restored := make(chan error, 2)
	for _, h := range cell.hosts[:2] {
		go func() {
			err := chunk.ErrNotReady
			for errors.Is(err, chunk.ErrNotReady) && t.Context().Err() == nil {
				err = h.server.known(0).restore(t.Context(), ref)
			}
			restored <- err
		}()
	}
	for n := 0; len(restored) < 2; n++ {
		var ops []chunk.Op
		for range 16 {
			op := write(uint32(1+rng.IntN(chunk.PartBlocks-1))*chunk.BlockSize, byte(rng.Int()))
			if rng.IntN(4) == 0 {
				op.Kind, op.Data, op.Sums = chunk.OpZero, nil, nil
			}
			ops = append(ops, op)
		}
		if n%8 == 7 {
			ops = append(ops, purge(0, 1))
		}
		cell.order(2, ops)
	}
	if err := errors.Join(<-restored, <-restored); err != nil {
		t.Fatal(err)
	}
	client.expectChunk(2, 0)
	cell.awaitIdentical(cell.hosts...)
}

// order commits operations in copyset 0, whose primary is chunkserver 1, without waiting between them.
func (c *cell) order(epoch chunk.Epoch, ops []chunk.Op) {
	c.t.Helper()
	if err := c.hosts[0].server.known(0).order(c.t.Context(), epoch, ops); err != nil {
		c.t.Fatal(err)
	}
}

// A copy leaves alone the blocks that were written while it was on its way.
func TestCopyKeepsWrittenBlocks(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := filledCell(t, 2)
		cell.loseRecords(1, 0)
		cell.configure(cell.config(0, 2, 1))
		client, c, ref := cell.client(1), cell.hosts[0].server.known(0), chunk.Ref{Volume: volume}
		if err := c.restoring.Acquire(t.Context(), 1); err != nil { // as restore does
			t.Fatal(err)
		}
		client.mustWrite(0, 2, chunk.BlockSize, 5)
		w, err := c.watch(t.Context(), func(chunk.Ref) bool { return true })
		if err != nil {
			t.Fatal(err)
		}
		r := &restoration{copyset: c, watch: w, peek: w.Peek, ref: ref}
		reply, err := r.fetch(t.Context(), 2, []chunk.Part{{Ref: ref, Seq: 1}})
		if err != nil {
			t.Fatal(err)
		}
		client.mustWrite(0, 2, chunk.BlockSize, 6)
		client.mustWrite(0, 2, 2*chunk.BlockSize, 7)
		if err := r.install(t.Context(), reply); err != nil {
			t.Fatal(err)
		}
		sameChunk(t, cell.hosts[0], cell.hosts[1], ref)
		cell.order(2, []chunk.Op{purge(0, 1)})
		if err := r.install(t.Context(), reply); !errors.Is(err, errInterrupted) {
			t.Errorf("install after a purge = %v", err)
		}
	})
}

// The only in-sync member supplies a resync although it has lost records. It takes back what the stale
// replica still has. Both report the rest as corrupt.
func TestIncompletePrimarySuppliesResync(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := filledCell(t, 2)
		config := cell.without(0, 2, 1, 2, chunk.Out)
		config.Replicas = 2
		cell.configure(config)
		client := cell.client(1)
		client.retry(func() error { return client.submit(0, 2, writeTo(1, 0, 9)) })
		cell.loseRecords(1, 0, 1)
		cell.configure(cell.without(0, 3, 1, 2, chunk.Syncing))
		client = cell.client(1)
		cell.synced(0, 3, 1, 2)
		client.expectChunk(3, 0)
		cell.configure(cell.config(0, 4, 2))
		client = cell.client(2)
		client.expectChunk(4, 0)
		if block, err := client.readChunk(4, 1, 0); !errors.Is(err, chunk.ErrDamaged) {
			t.Errorf("read of a range that no replica has: %.4x, %v", block, err)
		}
	})
}

// A read waits for an in-sync member that may have a corrupt block or a lost record.
func TestUnreachableReplicaIsNoError(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := filledCell(t, 2)
		cell.loseRecords(1, 0)
		damage(t, cell.hosts[0].dir, chunk.BlockSize)
		cell.configure(cell.config(0, 2, 1))
		client := cell.client(1)
		client.expectChunk(2, 2)
		cell.hosts[1].stop()
		for index := range uint32(2) {
			r := wire.Read{Epoch: 2, Index: index, Len: chunk.BlockSize, View: []byte(head().Key())}
			if _, err := client.call(wire.KindRead, r.Append(nil), nil); !errors.Is(err, chunk.ErrNotReady) {
				t.Errorf("read of chunk %d = %v, want a temporary error", index, err)
			}
		}
	})
}

// After the whole index is lost, a secondary restores all records and frees the old blocks by itself.
func TestLostIndexTakesNoSpace(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := filledCell(t, 2)
		h := cell.hosts[1]
		cell.reopen(2, func(*store.Options) {
			if err := os.Truncate(filepath.Join(h.dir, "index"), 0); err != nil {
				t.Fatal(err)
			}
		})
		cell.configure(cell.config(0, 2, 1))
		polltest.Await(t, "the store to be intact", func() bool {
			err := h.server.store.Checkpoint(t.Context())
			stats, _ := h.server.Stats()
			return err == nil && stats.Restored == 3 && stats.Damage.Search.Left == 0
		})
		time.Sleep(time.Minute) // in virtual time, so the old blocks are freed before it ends
		h.stop()
		i, err := store.Inspect(h.dir)
		if err != nil {
			t.Fatal(err)
		}
		defer i.Close()
		if err := i.Verify(t.Context(), func(f store.Finding) { t.Error(f) }, func(uint64) {}); err != nil { // finds leaked blocks
			t.Error(err)
		}
	})
}
