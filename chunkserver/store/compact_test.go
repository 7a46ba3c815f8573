package store

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

// anyScatter is the list whose parts are compacted however little they are scattered.
const anyScatter = index.Loose

// Small writes to many chunks take one sync of the data file per checkpoint, and few requests.
func TestWriteBackIsBatched(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	writes, syncs := r.disk.Count("write slots"), r.disk.Count("sync slots")
	for i := range 200 {
		r.apply(writeOp(chunk.Ref{Volume: 1, Index: uint32(i * 7 % 200)}, 1, i, stamped(uint64(i+1), 1)))
	}
	r.save()
	writes, syncs = r.disk.Count("write slots")-writes, r.disk.Count("sync slots")-syncs
	if writes > 5 || syncs != 1 {
		t.Errorf("200 writes took %d requests and %d syncs", writes, syncs)
	}
	if names := r.disk.Names(files.Dir); len(names) > 0 || r.allocated(files.SlotFile) != 200 {
		t.Errorf("layer files %v, and %d blocks in slots", names, r.allocated(files.SlotFile))
	}
}

// Without any compaction, overwrites reuse holes instead of growing the file.
func TestHolesAreFilled(t *testing.T) {
	t.Parallel()
	r, rng, content := newRig(t), newRand(1), distinct(1, 4*mib)
	for i := range 4 {
		r.apply(writeOp(ref10, 1, i*mib, content[i*chunk.MaxOp:][:chunk.MaxOp]))
	}
	for range 30 {
		r.scribble(rng, 1, content, 20)
		r.save()
	}
	if n := r.allocated(files.SlotFile); n > 4*mib*11/10 {
		t.Errorf("%d blocks of data take %d", 4*mib, n)
	}
	r.expect(head(1), 0, 0, content)
	r.expectSound()
}

// On a disk whose only free space is holes, even whole parts are admitted and stored.
func TestHolesTakeAnyWrite(t *testing.T) {
	synctest.Test(t, holesTakeAnyWrite)
}

func holesTakeAnyWrite(t *testing.T) {
	r := newRig(t, func(o *Options) { o.ReserveBytes = 8 << 20 })
	for i := range 4 {
		r.apply(writeOp(ref10, 1, i*mib, distinct(1, mib)))
	}
	for part := range 16 {
		r.apply(zeroOp(ref10, 1, part*chunk.PartBlocks+1, chunk.PartBlocks-1))
	}
	r.save()
	r.save()
	// In this simulated second, the journal finishes preallocating its next segment. That would otherwise use the space that is left.
	time.Sleep(time.Second)
	r.disk.Leave(7 << 20) // with the reserve file, exactly the reserve
	before, other := r.allocated(files.SlotFile), chunk.Ref{Volume: 2}
	for i := range 2 {
		must(t, r.Admit(chunk.MaxOp))
		r.apply(writeOp(other, 1, i*mib, distinct(1000, mib)))
		r.save()
		synctest.Wait()
	}
	if after := r.allocated(files.SlotFile); after != before {
		t.Errorf("the data file grew from %d to %d blocks", before, after)
	}
	if err := r.Admit(2 * chunk.MaxOp); !errors.Is(err, ErrNoSpace) {
		t.Errorf("Admit of more than the holes = %v", err)
	}
	r.expect(head(2), 0, mib, distinct(1000, mib))
}

// After all snapshots are deleted, compaction restores one read per MiB and returns the space. It
// leaves the layers as they are, and a crash loses nothing.
func TestCompaction(t *testing.T) {
	t.Parallel()
	r, rng, content := newRig(t), newRand(2), distinct(1, mib)
	r.apply(writeOp(ref10, 1, 0, content))
	for seq := chunk.Seq(2); seq <= 9; seq++ {
		r.scribble(rng, seq, content, 12)
		r.save()
	}
	r.apply(chunk.Op{Kind: chunk.OpPurge, Ref: ref10, Views: []*chunk.View{frozen(1, 9, nil)}, UpTo: 9})
	r.reopen() // the candidates are saved
	reads := func() int64 {
		before := r.reads.Load()
		r.expect(head(1), 0, 0, content)
		return r.reads.Load() - before
	}
	before, err := r.Survey(0, chunk.Ref{}, 1, 50)
	if n := reads(); n < 40 || err != nil {
		t.Fatalf("the aged MiB takes %d reads: %v", n, err)
	}
	must(t, r.Compact(t.Context()))
	r.disk.Kill(r.Store)
	r.disk.Lose(rng)
	r.Store = mustOpen(t, "", r.opts)
	r.save() // returns the free slots
	if n, blocks := reads(), r.allocated(files.SlotFile); n > 4 || blocks > mib+chunk.PartBlocks {
		t.Errorf("after compaction: %d reads, %d blocks", n, blocks)
	}
	after, err := r.Survey(0, chunk.Ref{}, 1, 50)
	if diff := cmp.Diff(before, after); diff != "" || err != nil {
		t.Errorf("compaction changed the survey: %v\n%s", err, diff)
	}
	r.expectSound()
}

// An idle store returns the holes that overwrites have left, also beside a snapshot.
func TestIdleStoreReturnsHoles(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(o *Options) { o.CheckpointBytes, o.FreeEvery = 64<<20, 10*time.Millisecond })
	rng, content := newRand(7), distinct(1, 4*mib)
	for i := range 4 {
		r.apply(writeOp(ref10, 1, i*mib, content[i*chunk.MaxOp:][:chunk.MaxOp]))
	}
	must(t, r.lockCheckpoint(t.Context())) // no hole is filled meanwhile
	r.scribble(rng, 1, content, 250)
	snapshot := slices.Clone(content)
	r.scribble(rng, 2, content, 50)
	r.unlockCheckpoint()
	usage, err := r.Usage()
	must(t, err)
	r.save()
	polltest.Await(t, "the free blocks to be released", func() bool {
		return r.allocated(files.SlotFile) <= int(usage.Used/chunk.BlockSize)*11/10
	})
	r.expect(head(1), 0, 0, content)
	r.expect(frozen(1, 1, nil), 0, 0, snapshot)
}

// After two days of rotating snapshots, a compacted store takes little more than its data.
func TestAgedStoreIsDense(t *testing.T) {
	t.Parallel()
	const size, rounds, kept = 8 * mib, 48, 24
	r, rng, content := newRig(t), newRand(8), distinct(1, size)
	for i := range size / mib {
		r.apply(writeOp(ref10, 1, i*mib, content[i*chunk.MaxOp:][:chunk.MaxOp]))
	}
	for seq := chunk.Seq(2); seq <= rounds+1; seq++ {
		r.scribble(rng, seq, content, size/100)
		purge := chunk.Op{Kind: chunk.OpPurge, Ref: ref10, UpTo: seq}
		for snapshot := max(seq, kept) - kept + 1; snapshot <= seq; snapshot++ {
			purge.Views = append(purge.Views, frozen(1, snapshot, nil))
		}
		r.apply(purge)
	}
	must(t, r.Compact(t.Context()))
	usage, err := r.Usage()
	ratio := float64(r.allocated(files.SlotFile)+r.allocated(layout.IndexFile)) * chunk.BlockSize / float64(usage.Used)
	t.Logf("%.3f bytes per byte", ratio)
	if ratio > 1.1 || err != nil {
		t.Errorf("%.3f bytes per byte of data: %v", ratio, err)
	}
	r.expect(head(1), 0, 0, content)
}

// Holes that compaction cannot remove do not make it rewrite a part for each small write.
func TestTrimmedHolesCauseNoCompaction(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.apply(writeOp(ref10, 1, 0, distinct(1, mib)))
	for part := range 4 {
		r.apply(zeroOp(ref10, 1, part*chunk.PartBlocks, 40))
	}
	must(t, r.Compact(t.Context()))
	r.apply(writeOp(ref10, 1, 50, stamped(7, 1)))
	must(t, r.Compact(t.Context()))
	if n := r.reads.Load(); n > 0 {
		t.Errorf("compaction took %d reads", n)
	}
}

// A write that arrives while compaction reads the part wins.
func TestCompactionBesideWrite(t *testing.T) {
	t.Parallel()
	r, content := newRig(t), distinct(1, chunk.PartBlocks)
	r.apply(writeOp(ref10, 1, 0, content))
	r.scribble(newRand(3), 1, content, 10)
	r.save()
	overwrite := func() {
		copy(content, stamped(99, 1))
		r.apply(writeOp(ref10, 1, 0, stamped(99, 1)))
	}
	r.beforeRead.Store(&overwrite)
	if moved, err := r.compactPart(ref10, 0, anyScatter); moved == 0 || err != nil {
		t.Fatalf("%d blocks moved: %v", moved, err)
	}
	r.expect(head(1), 0, 0, content)
	r.expectSound()
}

// A read whose block is freed and reused between the lookup and the disk request is repeated.
func TestReadBesideReuse(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.apply(writeOp(ref10, 1, 0, stamped(1, chunk.PartBlocks)))
	reuse := func() {
		r.apply(writeOp(ref10, 1, 0, stamped(2, chunk.PartBlocks)))
		r.save()
		r.apply(writeOp(chunk.Ref{Volume: 2}, 1, 0, stamped(3, chunk.PartBlocks)))
	}
	r.beforeRead.Store(&reuse)
	r.expect(head(1), 0, 0, stamped(2, 1))
	if r.Scrub().Suspect {
		t.Error("the disk has become suspect")
	}
}

// Readers never see an old or foreign block while the store is written back, compacted
// and saved in the background.
func TestReadsBesideBackgroundWork(t *testing.T) {
	t.Parallel()
	const blocks = 2 * chunk.PartBlocks
	r := newRig(t, func(o *Options) {
		o.CheckpointBytes, o.CacheBytes, o.FreeEvery, o.ScrubBytes, o.ScrubPeriod = 256<<10, 256<<10, time.Millisecond, 1<<30, time.Millisecond
	})
	r.apply(writeOp(ref10, 1, 0, distinct(0, blocks)))
	var (
		acked   [blocks]atomic.Uint64 // a block's stamps are its number modulo blocks, and ascend
		done    atomic.Bool
		running sync.WaitGroup
	)
	defer running.Wait()
	defer done.Store(true)
	for _, n := range []int{1, blocks} {
		running.Go(func() {
			p, floor := make([]byte, n*chunk.BlockSize), make([]uint64, n)
			for first := 0; !done.Load(); first = (first + n) % blocks {
				for i := range floor {
					floor[i] = acked[first+i].Load()
				}
				err := r.ReadAt(head(1), ref10, p, uint32(first*chunk.BlockSize))
				for i := range floor {
					if stamp := stampOf(blockOf(p, i)); err != nil || stamp < floor[i] || int(stamp%blocks) != first+i {
						t.Errorf("block %d has stamp %d, acknowledged was %d: %v", first+i, stamp, floor[i], err)
						return
					}
				}
				time.Sleep(50 * time.Microsecond) // leaves the CPU to the writer
			}
		})
	}
	rng := newRand(6)
	for step := range uint64(weight(1500, 400)) {
		first, n := rng.IntN(blocks), 1
		if rng.IntN(100) == 0 {
			first, n = first/chunk.PartBlocks*chunk.PartBlocks, chunk.PartBlocks
		}
		r.apply(writeOp(ref10, 1, first, distinct((step+1)*blocks+uint64(first), n)))
		for i := first; i < first+n; i++ {
			acked[i].Store((step+1)*blocks + uint64(i))
		}
	}
	r.expectSound()
	if r.Scrub().Suspect {
		t.Error("the disk has become suspect")
	}
}

// An idle store returns the holes that rewritten records have left in the index file.
func TestIdleStoreReturnsIndexHoles(t *testing.T) {
	t.Parallel()
	const chunks = 256 // with one page each
	r := newRig(t)
	write := func(seq chunk.Seq, step uint32) {
		for i := uint32(0); i < chunks; i += step {
			r.apply(writeOp(chunk.Ref{Volume: 1, Index: i}, seq, 0, stamped(uint64(seq), 1)))
		}
		r.save()
	}
	write(1, 1)
	for seq := chunk.Seq(2); seq <= 3; seq++ { // the second round fills punched holes
		write(seq, 2)
		busy := r.allocated(layout.IndexFile)
		r.save()
		if idle := r.allocated(layout.IndexFile); idle != chunks || busy <= idle && seq == 2 {
			t.Errorf("the index takes %d blocks, and %d once idle", busy, idle)
		}
	}
	r.reopen()
	r.expectSound()
}
