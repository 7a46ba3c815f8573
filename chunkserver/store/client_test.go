package store

import (
	"bytes"
	"context"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/history"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

// client hands out the LSNs of one copyset and waits for each entry.
type client struct {
	*Store
	copyset chunk.CopysetID
	lsn     chunk.LSN
}

func (c *client) do(op chunk.Op) error {
	c.lsn++
	done := make(chan error, 1)
	entry := chunk.Entry{Copyset: c.copyset, Epoch: 1, LSN: c.lsn, Op: op}
	if err := appendLent(c.Store, entry, func(err error) { done <- err }); err != nil {
		c.lsn--
		return err
	}
	return <-done
}

// appendLent appends an entry whose data is in a pooled buffer, as a connection's is. The buffer is
// poisoned when its last pin is released.
func appendLent(s *Store, e chunk.Entry, done func(error)) error {
	if e.Op.Data != nil {
		lent := buffer.Share(len(e.Op.Data))
		defer lent.Unpin()
		copy(lent.Bytes, e.Op.Data)
		e.Op.Data, e.Op.Memory = lent.Bytes, lent
	}
	return s.Append(context.Background(), []chunk.Entry{e}, done)
}

func (c *client) must(t testing.TB, op chunk.Op) {
	t.Helper()
	if err := c.do(op); err != nil {
		t.Fatalf("%v: %v", op.Kind, err)
	}
}

func (c *client) mustRead(t testing.TB, v *chunk.View, index uint32, block, n int) []byte {
	t.Helper()
	p := make([]byte, n*chunk.BlockSize)
	if err := c.ReadAt(v, chunk.Ref{Volume: v.Volume(), Index: index}, p, uint32(block*chunk.BlockSize)); err != nil {
		t.Fatalf("read block %d of chunk %d: %v", block, index, err)
	}
	return p
}

func writeOp(ref chunk.Ref, seq chunk.Seq, block int, data []byte) chunk.Op {
	return chunk.Op{
		Kind: chunk.OpWrite, Ref: ref, Token: chunk.Token{Attachment: 1, Seq: seq},
		Off: uint32(block * chunk.BlockSize), Len: uint32(len(data)), Data: data, Sums: chunk.Checksums(nil, data),
	}
}

func zeroOp(ref chunk.Ref, seq chunk.Seq, block, n int) chunk.Op {
	return chunk.Op{
		Kind: chunk.OpZero, Ref: ref, Token: chunk.Token{Attachment: 1, Seq: seq},
		Off: uint32(block * chunk.BlockSize), Len: uint32(n * chunk.BlockSize),
	}
}

func filled(n int, b byte) []byte { return bytes.Repeat([]byte{b}, n*chunk.BlockSize) }

func head(volume chunk.VolumeID) *chunk.View {
	return chunk.NewView(volume, chunk.NewLineage(), nil)
}

func layerOf(ref chunk.Ref, seq chunk.Seq) chunk.LayerID { return chunk.LayerID{Ref: ref, Seq: seq} }

var ref10 = chunk.Ref{Volume: 1, Index: 0}

// lastOf returns where the history of a copyset ends.
func lastOf(s *Store, id chunk.CopysetID) chunk.CopysetState {
	for _, state := range s.Copysets() {
		if state.Copyset == id {
			return state
		}
	}
	return chunk.CopysetState{}
}

// tailOf returns the uncommitted entries of a copyset.
func tailOf(s *Store, id chunk.CopysetID) (tail []history.Entry) {
	for lsn := range s.histories.Last(id) {
		if e, found := s.histories.Find(id, lsn+1); found {
			tail = append(tail, e)
		}
	}
	return tail
}

// pinnedSlots returns the slots of all uncommitted entries.
func pinnedSlots(s *Store) map[slots.ID]struct{} {
	pinned := make(map[slots.ID]struct{})
	for _, state := range s.histories.States() {
		for _, e := range tailOf(s, state.Copyset) {
			for _, slot := range e.Slots {
				pinned[slot] = struct{}{}
			}
		}
	}
	return pinned
}

// await starts an asynchronous operation and waits for its callback.
func await(begin func(done func(error)) error) error {
	done := make(chan error, 1)
	if err := begin(func(err error) { done <- err }); err != nil {
		return err
	}
	return <-done
}

// snapshotOf1 is the snapshot of volume 1 at sequence number 2.
var snapshotOf1 = frozen(1, 2, nil)

// locate returns where in the data file a saved block is, in blocks.
func (c *client) locate(t testing.TB, ref chunk.Ref, seq chunk.Seq, block int) int64 {
	t.Helper()
	entry, err := c.index.Entry(partOf(layerOf(ref, seq), block/chunk.PartBlocks))
	must(t, err)
	at, stored := entry.Locations[block%chunk.PartBlocks].Addr()
	if !stored {
		t.Fatalf("block %d of %v is not in the data file", block, layerOf(ref, seq))
	}
	return int64(at - blockspace.First(1))
}

// corrupt flips bits in a saved block.
func (c *client) corrupt(t testing.TB, d *vfstest.Disk, ref chunk.Ref, seq chunk.Seq, block int) {
	t.Helper()
	d.Corrupt(files.SlotFile, c.locate(t, ref, seq, block)*chunk.BlockSize+9)
}

func frozen(volume chunk.VolumeID, seq chunk.Seq, parent *chunk.View) *chunk.View {
	return chunk.NewView(volume, chunk.NewLineage().Freeze(seq), parent)
}

func deletion(ref chunk.Ref) chunk.Op {
	return chunk.Op{Kind: chunk.OpPurge, Ref: ref, UpTo: chunk.MaxSeq}
}
