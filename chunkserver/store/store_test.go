package store

import (
	"bytes"
	"context"
	"errors"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
)

func TestReadsWhatWasWritten(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "a", "b")
	s := mustOpen(t, dir, small)
	c := &client{Store: s}
	ref := chunk.Ref{Volume: 1, Index: 7}
	one, two := filled(3, 1), filled(1, 2)
	c.must(t, writeOp(ref, 1, 10, one))
	c.must(t, writeOp(ref, 1, 11, two))
	c.must(t, zeroOp(ref, 1, 12, 2))
	want := bytes.Join([][]byte{filled(1, 0), filled(1, 1), filled(1, 2), filled(2, 0)}, nil)
	check := func() {
		t.Helper()
		if got := c.mustRead(t, head(1), 7, 9, 5); !bytes.Equal(got, want) {
			t.Error("read differs from what was written")
		}
		extents, err := c.Extents(head(1), ref, 9*chunk.BlockSize, 5*chunk.BlockSize)
		if err != nil {
			t.Fatal(err)
		}
		wantExtents := []Extent{
			{9 * chunk.BlockSize, chunk.BlockSize, false},
			{10 * chunk.BlockSize, 2 * chunk.BlockSize, true},
			{12 * chunk.BlockSize, 2 * chunk.BlockSize, false},
		}
		if diff := cmp.Diff(wantExtents, extents); diff != "" {
			t.Error(diff)
		}
	}
	check()
	digest, err := c.Digest(ref)
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	c.Store = mustOpen(t, dir, small)
	check()
	again, err := c.Digest(ref)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(digest, again); diff != "" || len(digest) != 1 {
		t.Errorf("digest after reopening: %s", diff)
	}
	if c.ID() != s.ID() {
		t.Error("the store has another id after reopening")
	}
}

func TestSecondOpenIsRefused(t *testing.T) {
	dir := quickDir(t)
	mustOpen(t, dir, small)
	if s, err := Open(dir, small); err == nil {
		s.Close()
		t.Fatal("the directory of a running store was opened")
	}
}

func TestGapIsRefused(t *testing.T) {
	s := mustOpen(t, quickDir(t), small)
	c := &client{Store: s}
	ref := chunk.Ref{Volume: 1}
	c.must(t, writeOp(ref, 1, 0, filled(1, 1)))
	for _, lsn := range []chunk.LSN{0, 1, 3} {
		e := chunk.Entry{LSN: lsn, Op: writeOp(ref, 1, 0, filled(1, 9))}
		err := s.Append(context.Background(), []chunk.Entry{e}, func(error) { t.Error("done was called") })
		if !errors.Is(err, chunk.ErrInvalid) {
			t.Errorf("LSN %d after 1: error %v", lsn, err)
		}
	}
	if got := c.mustRead(t, head(1), 0, 0, 1); !bytes.Equal(got, filled(1, 1)) {
		t.Error("a refused entry was applied")
	}
}

// Readers, a writer and checkpoints run concurrently with a minimal cache. No read is torn or goes
// back in time, and a snapshot never changes.
func TestReadsBesideWrites(t *testing.T) {
	t.Parallel()
	const slots = 40
	rounds := uint64(weight(400, 100))
	opts := small
	opts.CacheBytes = 1
	s := mustOpen(t, quickDir(t), opts)
	c := &client{Store: s}
	frozen := chunk.NewView(1, chunk.NewLineage().Freeze(1), nil)
	refOf := func(slot int) chunk.Ref { return chunk.Ref{Volume: 1, Index: uint32(slot % 4)} }
	for slot := range slots {
		c.must(t, writeOp(refOf(slot), 1, slot, stamped(1, 1)))
	}
	stop := make(chan struct{})
	var readers sync.WaitGroup
	for seed := range testseed.Range(t, 2) {
		readers.Go(func() {
			rng := newRand(seed)
			var seen [slots]uint64
			p := make([]byte, chunk.BlockSize)
			for {
				select {
				case <-stop:
					return
				default:
				}
				runtime.Gosched() // or each step of the writer waits for the end of a time slice
				slot, view := rng.IntN(slots), head(1)
				if rng.IntN(2) == 0 {
					view = frozen
				}
				if err := s.ReadAt(view, refOf(slot), p, uint32(slot*chunk.BlockSize)); err != nil {
					t.Error(err)
					return
				}
				stamp := stampOf(p)
				switch {
				case !bytes.Equal(p, stamped(stamp, 1)):
					t.Errorf("block %d is a mixture", slot)
				case view == frozen && stamp != 1:
					t.Errorf("block %d of the snapshot has changed to %d", slot, stamp)
				case view != frozen && stamp < seen[slot]:
					t.Errorf("block %d went back from %d to %d", slot, seen[slot], stamp)
				}
				if view != frozen {
					seen[slot] = stamp
				}
			}
		})
	}
	readers.Go(func() {
		for {
			select {
			case <-stop:
				return
			default:
				if err := s.Checkpoint(context.Background()); err != nil {
					t.Error(err)
					return
				}
			}
		}
	})
	rng := newRand(99)
	for stamp := uint64(2); stamp < rounds; stamp++ {
		slot := rng.IntN(slots)
		c.must(t, writeOp(refOf(slot), 2, slot, stamped(stamp, 1)))
		if got := stampOf(c.mustRead(t, head(1), refOf(slot).Index, slot, 1)); got != stamp {
			t.Errorf("block %d: read %d after %d was acknowledged", slot, got, stamp)
		}
	}
	close(stop)
	readers.Wait()
}

// Metadata that a checkpoint is saving is not evicted before the database has it, however small the
// cache.
func TestReadsWhileACheckpointSyncs(t *testing.T) {
	d := vfstest.NewDisk()
	syncing, proceed := make(chan struct{}, 8), make(chan struct{})
	d.Interrupt(func(op, name string) {
		if name == files.SlotFile {
			syncing <- struct{}{}
			<-proceed
		}
	})
	opts := onDisk(d)
	opts.CacheBytes = 1
	c := &client{Store: mustOpen(t, "", opts)}
	c.must(t, writeOp(ref10, 1, 0, filled(1, 1)))
	release := sync.OnceFunc(func() { close(proceed) })
	t.Cleanup(release) // before the store is closed
	done := make(chan error, 1)
	go func() { done <- c.Checkpoint(context.Background()) }()
	<-syncing
	for other := chunk.VolumeID(2); other < 10; other++ {
		c.mustRead(t, head(other), 0, 0, 1)
		if got := c.mustRead(t, head(1), 0, 0, 1); got[0] != 1 {
			t.Fatalf("read %d", got[0])
		}
	}
	release()
	must(t, <-done)
}

// A checkpoint saves the metadata as of its capture, despite later changes, which replay applies
// again.
func TestChangesWhileACheckpointSyncs(t *testing.T) {
	d := vfstest.NewDisk()
	c := &client{Store: mustOpen(t, "", onDisk(d))}
	for seq := range chunk.Seq(3) {
		c.must(t, writeOp(ref10, seq+1, 0, filled(4, byte(seq))))
	}
	change := sync.OnceFunc(func() {
		c.must(t, writeOp(ref10, 3, 1, filled(1, 11)))
		c.must(t, writeOp(ref10, 3, 5, filled(1, 12)))
		c.must(t, zeroOp(ref10, 3, 2, 1))
		c.must(t, chunk.Op{Kind: chunk.OpPurge, Ref: ref10, Views: []*chunk.View{head(1)}, UpTo: 3})
	})
	d.Interrupt(func(op, name string) {
		if name == files.SlotFile {
			change()
		}
	})
	must(t, c.Checkpoint(context.Background()))
	d.Kill(c.Store)
	c.Store = mustOpen(t, "", onDisk(d))
	p := c.mustRead(t, head(1), 0, 0, 6)
	for block, want := range []byte{2, 11, 0, 2, 0, 12} {
		if got := p[block*chunk.BlockSize]; got != want {
			t.Errorf("block %d: %d, want %d", block, got, want)
		}
	}
	if usage, err := c.Usage(); err != nil || usage.Used != 4*chunk.BlockSize {
		t.Errorf("%d bytes are used, %v", usage.Used, err)
	}
	must(t, c.Check(context.Background(), func(f Finding) { t.Error(f) }))
}

// A read of a resolved view does not allocate.
func TestReadsDoNotAllocate(t *testing.T) {
	c := &client{Store: mustOpen(t, quickDir(t), small)}
	c.must(t, writeOp(ref10, 1, 0, filled(40, 1)))
	view, p := head(1), make([]byte, 40*chunk.BlockSize)
	for _, n := range []int{1, 40} {
		allocated := testing.AllocsPerRun(100, func() {
			must(t, c.ReadAt(view, ref10, p[:n*chunk.BlockSize], 0))
		})
		if allocated != 0 {
			t.Errorf("reading %d blocks allocates %v times", n, allocated)
		}
	}
}

// Purged blocks are freed even if no write follows.
func TestIdleStoreFreesWhatWasPurged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, func(o *Options) { o.CheckpointBytes = math.MaxInt64 / 8 })
		r.apply(writeOp(ref10, 1, 0, filled(4, 1)))
		r.save()
		if n := r.allocated(files.SlotFile); n < 4 {
			t.Fatalf("%d blocks are allocated before the purge", n)
		}
		r.apply(deletion(ref10))
		time.Sleep(time.Hour)
		if n := r.allocated(files.SlotFile); n > 0 {
			t.Errorf("%d blocks are still allocated", n)
		}
	})
}

// A client may still read a deleted snapshot. The content is undefined, but is not reported as
// corrupt.
func TestReadOfAPurgedView(t *testing.T) {
	s := mustOpen(t, quickDir(t), small)
	c := &client{Store: s}
	c.must(t, writeOp(ref10, 1, 0, filled(1, 1)))
	c.must(t, writeOp(ref10, 2, 0, filled(1, 2)))
	gone := chunk.NewView(1, chunk.NewLineage().Freeze(1), nil)
	c.mustRead(t, gone, 0, 0, 1)
	now := chunk.NewView(1, chunk.NewLineage().Freeze(2), nil)
	c.must(t, chunk.Op{Kind: chunk.OpPurge, Ref: ref10, Views: []*chunk.View{now}, UpTo: 2})
	for range 2 {
		if got := c.mustRead(t, gone, 0, 0, 1); got[0] != 0 {
			t.Errorf("read %d", got[0])
		}
		if err := s.Checkpoint(context.Background()); err != nil {
			t.Fatal(err)
		}
	}
	if digests, err := c.Digest(ref10); err != nil || len(digests) != 1 || digests[0].Seq != 2 {
		t.Errorf("layers left: %v, %v", digests, err)
	}
}

func TestChunks(t *testing.T) {
	d := vfstest.NewDisk()
	s := mustOpen(t, "", onDisk(d))
	c := &client{Store: s}
	for _, ref := range []chunk.Ref{{Volume: 1, Index: 5}, {Volume: 1, Index: 0}, {Volume: 2, Index: 5}, {Volume: 2, Index: 1 << 31}, {Volume: 3, Index: 9}, {Volume: 1, Index: math.MaxUint32}} {
		c.must(t, writeOp(ref, 1, 0, filled(1, 1)))
	}
	c.must(t, zeroOp(chunk.Ref{Volume: 1, Index: 77}, 1, 0, 1))
	check := func(want ...uint32) {
		t.Helper()
		got, err := s.Chunks([]chunk.VolumeID{1, 2, 4})
		if diff := cmp.Diff(want, got); diff != "" || err != nil {
			t.Errorf("%s %v", diff, err)
		}
	}
	check(0, 5, 77, 1<<31, math.MaxUint32)
	must(t, s.Close())
	s = mustOpen(t, "", onDisk(d))
	c.Store = s
	check(0, 5, 77, 1<<31, math.MaxUint32)
	c.must(t, chunk.Op{Kind: chunk.OpPurge, Ref: chunk.Ref{Volume: 1, Index: 5}, UpTo: chunk.MaxSeq})
	c.must(t, chunk.Op{Kind: chunk.OpPurge, Ref: chunk.Ref{Volume: 1, Index: 77}, UpTo: chunk.MaxSeq})
	check(0, 5, 1<<31, math.MaxUint32)
	must(t, s.Checkpoint(context.Background()))
	check(0, 5, 1<<31, math.MaxUint32)
}

func TestVolumes(t *testing.T) {
	d := vfstest.NewDisk()
	s := mustOpen(t, "", onDisk(d))
	c := &client{Store: s}
	check := func(want ...chunk.VolumeID) {
		t.Helper()
		got, err := s.Volumes()
		if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" || err != nil {
			t.Errorf("%s %v", diff, err)
		}
	}
	check()
	for _, volume := range []chunk.VolumeID{5, 2, shadowBit - 1} {
		c.must(t, writeOp(chunk.Ref{Volume: volume, Index: 3}, 1, 0, filled(1, 1)))
	}
	check(2, 5, shadowBit-1)
	must(t, s.Checkpoint(context.Background()))
	c.must(t, chunk.Op{Kind: chunk.OpPurge, Ref: chunk.Ref{Volume: 5, Index: 3}, UpTo: chunk.MaxSeq})
	c.must(t, writeOp(chunk.Ref{Volume: 7, Index: 3}, 1, 0, filled(1, 1)))
	check(2, 7, shadowBit-1)
}

// Two stores have equal digests after the same operations, and different ones if a single block
// differs.
func TestDigest(t *testing.T) {
	t.Parallel()
	digestOf := func(ops ...chunk.Op) []layer.Digest {
		s := mustOpen(t, "", onDisk(vfstest.NewDisk()))
		c := &client{Store: s}
		for _, op := range ops {
			c.must(t, op)
		}
		digests, err := s.Digest(ref10)
		must(t, err)
		return digests
	}
	a, b, z := writeOp(ref10, 1, 3, filled(1, 1)), writeOp(ref10, 2, 70, filled(1, 2)), zeroOp(ref10, 2, 4, 1)
	if diff := cmp.Diff(digestOf(a, b, z), digestOf(z, b, a)); diff != "" {
		t.Errorf("the order matters: %s", diff)
	}
	other := map[string][]layer.Digest{
		"all":           digestOf(a, b, z),
		"one missing":   digestOf(a, b),
		"other content": digestOf(a, writeOp(ref10, 2, 70, filled(1, 3)), z),
		"other place":   digestOf(a, writeOp(ref10, 2, 71, filled(1, 2)), z),
		"other layer":   digestOf(a, writeOp(ref10, 3, 70, filled(1, 2)), z),
	}
	for n1, d1 := range other {
		for n2, d2 := range other {
			if n1 != n2 && cmp.Equal(d1, d2) {
				t.Errorf("equal digests: %s, %s", n1, n2)
			}
		}
	}
}

// A gateway that has a clone open during a flatten keeps its old view. That view must not change
// when the parent loses a snapshot: trimmed data must not reappear from an older layer, even after
// a late flatten.
func TestFlattenedCloneHidesItsParent(t *testing.T) {
	c := &client{Store: mustOpen(t, quickDir(t), small)}
	c.must(t, writeOp(ref10, 1, 0, filled(2, 1)))
	older := chunk.NewView(1, chunk.NewLineage().Freeze(1), nil)
	c.must(t, zeroOp(ref10, 2, 0, 1))
	snapshot := chunk.NewView(1, chunk.NewLineage().Freeze(2), nil)
	c.must(t, writeOp(ref10, 3, 0, filled(2, 3)))

	flatten := chunk.Op{
		Kind: chunk.OpFlatten, Ref: chunk.Ref{Volume: 2}, Len: chunk.MaxOp,
		Views: []*chunk.View{chunk.NewView(2, chunk.NewLineage().Freeze(1), snapshot)},
	}
	c.must(t, flatten)
	c.must(t, chunk.Op{Kind: chunk.OpPurge, Ref: ref10, Views: []*chunk.View{head(1), older}, UpTo: 3})
	want := append(filled(1, 0), filled(1, 1)...)
	for _, late := range []bool{false, true} {
		if late {
			c.must(t, flatten)
		}
		for name, view := range map[string]*chunk.View{"before": chunk.NewView(2, chunk.NewLineage(), snapshot), "after": head(2)} {
			if got := c.mustRead(t, view, 0, 0, 2); !bytes.Equal(got, want) {
				t.Errorf("flattened again: %t: the view from %s has the wrong content", late, name)
			}
		}
	}
}

// An open store ignores another store that appears at its path, as when a drive is mounted late.
func TestOpenStoreStaysInItsDirectory(t *testing.T) {
	t.Parallel()
	parent := quickDir(t)
	path, covered, drive := filepath.Join(parent, "store"), filepath.Join(parent, "covered"), killedStore(t)
	c := &client{Store: mustOpen(t, path, small)}
	must(t, os.Rename(path, covered))
	must(t, os.Rename(drive, path))
	before := fingerprints(t, path)
	for c.journal.Last() < 4 {
		c.must(t, writeOp(ref10, 1, 0, filled(10, 7)))
		c.Committed(0, c.lsn)
		must(t, c.Checkpoint(t.Context()))
	}
	must(t, c.Close())
	if diff := cmp.Diff(before, fingerprints(t, path)); diff != "" {
		t.Error(diff)
	}
	c.Store = mustOpen(t, covered, small)
	if got := c.mustRead(t, head(1), 0, 0, 10); !bytes.Equal(got, filled(10, 7)) {
		t.Error("the store has lost a write")
	}
}
