package chunkserver

import (
	"bytes"
	"cmp"
	"errors"
	"math/bits"
	"os"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/margin"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// smallDisk is one with room for so many bytes of layers.
type smallDisk struct {
	vfs.FS
	dir  string
	size atomic.Int64
}

func (d *smallDisk) Space() (vfs.Space, error) {
	space, err := d.FS.Space()
	taken := int64(0)
	if info, err := os.Stat(dataFile(d.dir)); err == nil {
		taken = info.Sys().(*syscall.Stat_t).Blocks * 512
	}
	space.Free.Bytes = uint64(max(0, d.size.Load()-taken))
	return space, err
}

// onSmallDisk has a chunkserver run on one.
func (c *cell) onSmallDisk(id chunk.ChunkserverID, size int64) *smallDisk {
	h := c.hosts[id-1]
	d := &smallDisk{FS: vfstest.PlainDir(h.dir), dir: h.dir}
	d.size.Store(size)
	c.reopen(id, func(o *store.Options) { o.FS, o.FreeEvery = d, 20*time.Millisecond })
	return d
}

// fill writes so many MiB from the beginning of a chunk.
func (c *client) fill(epoch chunk.Epoch, ref chunk.Ref, n uint32) {
	c.t.Helper()
	for i := range n {
		op := chunk.Op{Kind: chunk.OpWrite, Ref: ref, Token: chunk.Token{Attachment: 1, Seq: 1}, Off: i * chunk.MaxOp, Len: chunk.MaxOp}
		op.Data = bytes.Repeat([]byte{byte(ref.Index) + 1}, chunk.MaxOp)
		op.Sums = chunk.Checksums(nil, op.Data)
		c.retry(func() error { return c.submit(0, epoch, op) })
	}
}

// A copy whose resync does not fit sheds what was purged since it was out, and is
// resynced when the rest fits.
func TestRoomIsMadeForACopyThatIsOut(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		cell.onSmallDisk(3, 60<<20)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		old, kept, fresh := chunk.Ref{Volume: volume + 1}, chunk.Ref{Volume: volume, Index: 1}, chunk.Ref{Volume: volume}
		client.fill(1, old, 16)
		client.fill(1, kept, 4)
		crowded := func() bool { return slices.Contains(cell.signs[3].Crowded, 0) }

		cell.configure(cell.without(0, 2, 1, 3, chunk.Out))
		client.fill(2, fresh, 16)
		cell.configure(cell.without(0, 3, 1, 3, chunk.Syncing))
		cell.await("the report of a full disk", crowded)
		if copied := cell.hosts[2].server.copied.Load(); copied > 0 {
			t.Errorf("%d bytes were copied", copied)
		}
		cell.configure(cell.without(0, 4, 1, 3, chunk.Out))
		client.retry(func() error {
			return cell.submit(1, 4, chunk.Op{Kind: chunk.OpPurge, Ref: old, UpTo: chunk.MaxSeq})
		})
		cell.await("the report of free space", func() bool { return !crowded() })
		if left, err := cell.hosts[2].server.store.Digest(old); err != nil || len(left) > 0 {
			t.Errorf("what is gone is still here: %v, %v", left, err)
		}
		if has, err := cell.hosts[2].server.store.Digest(kept); err != nil || len(has) != 1 {
			t.Errorf("what is not gone is not here any more: %v, %v", has, err)
		}
		cell.reopen(3, func(*store.Options) {})
		if cell.hosts[2].server.store.Whole(0) != 0 {
			t.Errorf("the rest is taken for what its history says")
		}
		cell.configure(cell.without(0, 5, 1, 3, chunk.Syncing))
		cell.synced(0, 5, 1, 3)
		same(t, cell.hosts[0], cell.hosts[2])
	})
}

// A replica that is out because its disk filled up frees the blocks that the primary has freed,
// however the data shrank, and then resyncs.
func TestFullReplicaRejoinsAfterDataShrinks(t *testing.T) {
	t.Parallel()
	const size = 4 << 20
	ref, clone := chunk.Ref{Volume: volume}, chunk.Ref{Volume: volume + 1}
	// zero zeroes the first n bytes of every part, in the layer of seq.
	zero := func(ref chunk.Ref, seq chunk.Seq, n uint32) (ops []chunk.Op) {
		for off := uint32(0); off < size; off += chunk.PartSize {
			ops = append(ops, chunk.Op{Kind: chunk.OpZero, Ref: ref, Token: chunk.Token{Attachment: 1, Seq: seq}, Off: off, Len: n})
		}
		return ops
	}
	purge := func(upTo chunk.Seq, views ...*chunk.View) chunk.Op {
		return chunk.Op{Kind: chunk.OpPurge, Ref: ref, Views: views, UpTo: upTo}
	}
	cloneView := chunk.NewView(clone.Volume, chunk.NewLineage(), chunk.NewView(volume, chunk.NewLineage().Freeze(1), nil))
	var flatten []chunk.Op
	for off := uint32(0); off < size; off += chunk.MaxOp {
		flatten = append(flatten, chunk.Op{Kind: chunk.OpFlatten, Ref: clone, Off: off, Len: chunk.MaxOp, Views: []*chunk.View{cloneView}})
	}
	const most = chunk.PartSize - chunk.BlockSize
	for _, test := range []struct {
		name string
		ops  []chunk.Op
		live int // blocks of each part that the replica must keep
	}{
		{"trim", zero(ref, 1, chunk.PartSize), 0},
		{"trim within parts", zero(ref, 1, most), 1},
		{"snapshot deletion", append(zero(ref, 2, chunk.PartSize), purge(2, head())), 0},
		{"snapshot deletion within parts", append(zero(ref, 2, most), purge(2, head())), 1},
		{"rollback", []chunk.Op{purge(2, chunk.NewView(volume, chunk.NewLineage().Freeze(0).Rollback(2), nil))}, 0},
		{"flatten, then deletion of the parent", slices.Concat(zero(clone, 1, most), flatten, []chunk.Op{purge(chunk.MaxSeq)}), 0},
		{"volume deletion", []chunk.Op{purge(chunk.MaxSeq)}, 0},
	} {
		t.Run(test.name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				cell := newCell(t, 3)
				disk := cell.onSmallDisk(3, 1<<30)
				cell.configure(cell.config(0, 1, 1))
				client := cell.client(1)
				client.fill(1, ref, size/chunk.MaxOp)
				primary, full := cell.hosts[0].server, cell.hosts[2].server
				if err := full.store.Checkpoint(t.Context()); err != nil {
					t.Fatal(err)
				}
				disk.size.Store(2*margin.MinFree + size/2) // a resync fits only if most of the data is freed first
				crowded := func() bool { return slices.Contains(cell.signs[3].Crowded, 0) }
				cell.configure(cell.without(0, 2, 1, 3, chunk.Syncing))
				cell.await("the replica to report that it has no space", crowded)
				cell.configure(cell.without(0, 3, 1, 3, chunk.Out))

				for _, op := range test.ops {
					client.retry(func() error {
						if op.Kind == chunk.OpZero {
							return client.submit(0, 3, op)
						}
						return cell.submit(1, 3, op)
					})
				}
				cell.await("the replica to report that it has space", func() bool { return !crowded() })
				kept, err := full.store.DataBlocks(chunk.Part{Ref: ref, Seq: 1})
				if err != nil || bits.OnesCount64(kept) != test.live {
					t.Errorf("the first part keeps blocks %#x, %v; want %d blocks", kept, err, test.live)
				}
				cell.configure(cell.without(0, 4, 1, 3, chunk.Syncing))
				cell.synced(0, 4, 1, 3)
				for _, ref := range []chunk.Ref{ref, clone} {
					want, wantErr := primary.store.Digest(ref)
					got, err := full.store.Digest(ref)
					if err != nil || wantErr != nil || !slices.Equal(got, want) {
						t.Errorf("digests of %v = %v, %v; the primary has %v, %v", ref, got, err, want, wantErr)
					}
				}
			})
		})
	}
}

// A write is refused as long as it would have to wait for a member that is full. Overwrites and zeros
// need no space, and are accepted.
func TestWritesAreRefusedForAMemberThatIsFull(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 3)
		disk := cell.onSmallDisk(2, 60<<20)
		cell.configure(cell.config(0, 1, 1))
		client := cell.client(1)
		client.mustWrite(0, 1, 0, 1)
		disk.size.Store(margin.MinFree / 2)
		off := uint32(0)
		polltest.Await(t, "the write to be refused", func() bool {
			off += chunk.BlockSize
			err := client.submit(0, 1, write(off, 2))
			if err != nil && !errors.Is(err, chunk.ErrNoSpace) {
				t.Fatal(err)
			}
			return err != nil
		})
		client.mustWrite(0, 1, 0, 2)
		afterSnapshot := write(0, 2)
		afterSnapshot.Token.Seq++
		client.retry(func() error { // until this leader, which reports no views, has replied
			err := client.submit(0, 1, afterSnapshot)
			if errors.Is(err, chunk.ErrNoSpace) {
				return nil
			}
			return cmp.Or(err, errors.New("an overwrite in a new layer is accepted"))
		})
		barrier := wire.Read{Epoch: 1, Off: off, Len: chunk.BlockSize, View: []byte(head().Key())}
		if _, err := client.call(wire.KindBarrier, barrier.Append(nil), nil); err != nil {
			t.Errorf("a barrier is refused: %v", err)
		}
		zero := chunk.Op{Kind: chunk.OpZero, Ref: write(0, 0).Ref, Token: write(0, 0).Token, Len: chunk.BlockSize}
		if err := client.submit(0, 1, zero); err != nil {
			t.Errorf("zeros are refused: %v", err)
		}
		cell.configure(cell.without(0, 2, 1, 2, chunk.Out))
		client.mustWrite(0, 2, 0, 3)
		disk.size.Store(60 << 20)
		cell.configure(cell.without(0, 3, 1, 2, chunk.Syncing))
		cell.synced(0, 3, 1, 2)
		cell.configure(cell.config(0, 4, 1))
		polltest.Await(t, "a write to be accepted again", func() bool { return client.submit(0, 4, write(0, 4)) == nil })
		same(t, cell.hosts[0], cell.hosts[1])
	})
}

// One stalled attempt to free space does not delay the next, which reports that the resync fits.
func TestShedBackoff(t *testing.T) {
	t.Parallel()
	var b shedBackoff
	for i, step := range []struct{ took, want time.Duration }{
		{peerTimeout, shedPeriod}, {0, shedPeriod}, {time.Minute, shedPeriod}, {time.Minute, 9 * time.Minute}, {0, shedPeriod},
	} {
		if got := b.after(step.took); got != step.want {
			t.Errorf("attempt %d took %v: pause %v, want %v", i, step.took, got, step.want)
		}
	}
}
