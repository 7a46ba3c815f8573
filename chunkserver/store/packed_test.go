package store

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

// A rig is a store on a simulated disk, with a record of its reads of the data file.
type rig struct {
	client
	t     *testing.T
	disk  *vfstest.Disk
	opts  Options
	reads atomic.Int64
	// beforeRead, if set, runs once before the next read of data.
	beforeRead atomic.Pointer[func()]
}

type rigFS struct {
	vfs.FS
	rig *rig
}

type rigFile struct {
	vfs.File
	rig *rig
}

func (fs rigFS) Open(name string) (vfs.File, error) {
	file, err := fs.FS.Open(name)
	if err == nil && name == files.SlotFile {
		file = rigFile{file, fs.rig}
	}
	return file, err
}

// ReadCached declines, so that all reads go through ReadAt.
func (f rigFile) ReadCached([]byte, int64) bool { return false }

func (f rigFile) ReadAt(p []byte, off int64) error {
	if hook := f.rig.beforeRead.Swap(nil); hook != nil {
		(*hook)()
	}
	f.rig.reads.Add(1)
	return f.File.ReadAt(p, off)
}

// newLegacyRig returns a store in format 5.
func newLegacyRig(t *testing.T, tune ...func(*Options)) *rig {
	r := &rig{t: t, disk: vfstest.NewDisk(), opts: small}
	r.opts.FS, r.opts.SegmentBytes, r.opts.CacheBytes = rigFS{r.disk, r}, 2<<20, 16<<20
	for _, change := range tune {
		change(&r.opts)
	}
	r.Store = mustOpen(t, "", r.opts)
	return r
}

// newRig returns a store in format 7.
func newRig(t *testing.T, tune ...func(*Options)) *rig {
	r := newLegacyRig(t, tune...)
	must(t, r.Convert(t.Context()))
	return r
}

func (r *rig) apply(op chunk.Op) {
	r.t.Helper()
	r.must(r.t, op)
	r.Committed(0, r.lsn)
}

func (r *rig) save() {
	r.t.Helper()
	must(r.t, r.Checkpoint(r.t.Context()))
}

func (r *rig) reopen() {
	r.t.Helper()
	must(r.t, r.Close())
	r.Store = mustOpen(r.t, "", r.opts)
}

// allocated returns the number of blocks that a file takes.
func (r *rig) allocated(name string) int { return len(r.disk.Unshared()[name]) }

// expect reads blocks of a view.
func (r *rig) expect(view *chunk.View, index uint32, first int, want []byte) {
	r.t.Helper()
	got := buffer.Share(len(want))
	defer got.Unpin()
	must(r.t, r.ReadAt(view, chunk.Ref{Volume: view.Volume(), Index: index}, got.Bytes, uint32(first*chunk.BlockSize)))
	for i := range len(want) / chunk.BlockSize {
		if !bytes.Equal(blockOf(got.Bytes, i), blockOf(want, i)) {
			r.t.Fatalf("block %d of chunk %d of volume %d has stamp %d, want %d", first+i, index, view.Volume(), stampOf(blockOf(got.Bytes, i)), stampOf(blockOf(want, i)))
		}
	}
}

func (r *rig) expectSound() {
	r.t.Helper()
	must(r.t, r.Check(r.t.Context(), func(f Finding) { r.t.Error(f) }))
	must(r.t, miscounted(r.packed.Load()))
}

// distinct returns n blocks with the stamps from first on.
func distinct(first uint64, n int) (p []byte) {
	for i := range uint64(n) {
		p = append(p, stamped(first+i, 1)...)
	}
	return p
}

// scribble overwrites n random blocks of content, which mirrors the start of chunk ref10.
func (r *rig) scribble(rng *rand.Rand, seq chunk.Seq, content []byte, n int) {
	r.t.Helper()
	for range n {
		i := rng.IntN(len(content) / chunk.BlockSize)
		copy(blockOf(content, i), stamped(rng.Uint64(), 1))
		r.apply(writeOp(ref10, seq, i, blockOf(content, i)))
	}
}

func frozen(volume chunk.VolumeID, seq chunk.Seq, parent *chunk.View) *chunk.View {
	return chunk.NewView(volume, chunk.NewLineage().Freeze(seq), parent)
}

func (r *rig) flatten(clone chunk.VolumeID, parent *chunk.View) {
	r.t.Helper()
	ops, err := r.Lacking(chunk.Ref{Volume: clone}, []*chunk.View{frozen(clone, 1, parent)})
	must(r.t, err)
	for _, op := range ops {
		r.apply(op)
	}
}

func deletion(ref chunk.Ref) chunk.Op {
	return chunk.Op{Kind: chunk.OpPurge, Ref: ref, UpTo: chunk.MaxSeq}
}

const mib = chunk.MaxOp / chunk.BlockSize // blocks

// Small writes to many chunks take one sync of the data file per checkpoint, and few requests.
func TestWriteBackIsBatched(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	writes, syncs := r.disk.Count("write slots"), r.disk.Count("sync slots")
	for i := range 200 {
		r.apply(writeOp(chunk.Ref{Volume: 1, Index: uint32(i * 7 % 200)}, 1, i, stamped(uint64(i+1), 1)))
	}
	r.save()
	if writes, syncs = r.disk.Count("write slots")-writes, r.disk.Count("sync slots")-syncs; writes > 5 || syncs != 1 {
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
	t.Parallel()
	r := newRig(t, func(o *Options) { o.ReserveBytes = 8 << 20 })
	for i := range 4 {
		r.apply(writeOp(ref10, 1, i*mib, distinct(1, mib)))
	}
	for part := range 16 {
		r.apply(zeroOp(ref10, 1, part*chunk.PartBlocks+1, chunk.PartBlocks-1))
	}
	r.save()
	r.save()
	r.disk.Leave(7 << 20) // with the reserve file, exactly the reserve
	before, other := r.allocated(files.SlotFile), chunk.Ref{Volume: 2}
	for i := range 2 {
		must(t, r.Admit(chunk.MaxOp))
		r.apply(writeOp(other, 1, i*mib, distinct(1000, mib)))
		r.save()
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
	for deadline := time.Now().Add(time.Minute); r.allocated(files.SlotFile) > int(usage.Used/chunk.BlockSize)*11/10; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("%d blocks of data take %d", usage.Used/chunk.BlockSize, r.allocated(files.SlotFile))
		}
	}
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
	ratio := float64(r.allocated(files.SlotFile)+r.allocated(indexFile)) * chunk.BlockSize / float64(usage.Used)
	if t.Logf("%.3f bytes per byte", ratio); ratio > 1.1 || err != nil {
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
	if moved, err := r.packed.Load().compactPart(ref10, 0); moved == 0 || err != nil {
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

// Clones share blocks of small writes, even buffered ones. The last layer to go frees them, and
// compaction leaves them alone.
func TestAnyBlockIsShared(t *testing.T) {
	t.Parallel()
	r, rng, content := newRig(t), newRand(4), distinct(1, chunk.PartBlocks)
	r.apply(writeOp(ref10, 1, 0, content))
	r.scribble(rng, 2, content, 20)
	r.save()
	r.scribble(rng, 3, content, 20)
	for clone := range chunk.VolumeID(3) {
		r.flatten(2+clone, frozen(1, 3, nil))
	}
	r.apply(deletion(ref10))
	r.save()
	if moved, err := r.packed.Load().compactPart(chunk.Ref{Volume: 2}, 0); moved > 0 || err != nil {
		t.Errorf("compaction moved %d shared blocks: %v", moved, err)
	}
	for clone := range chunk.VolumeID(3) {
		usage, err := r.Usage()
		lives, _, failed := r.Lives(Whole{ID: 4, UpTo: 1, Relatives: true}, 0, func(uint32) bool { return true })
		if _, _, part := lives.Blocks(); usage.Used != chunk.PartSize || err != nil || failed != nil || (part+2)/(chunk.PartBlocks/(3-uint64(clone))) != 1 {
			t.Errorf("with %d clones: %d bytes used, lives %v: %v, %v", 3-clone, usage.Used, lives, err, failed)
		}
		r.expect(head(2+clone), 0, 0, content)
		r.apply(deletion(chunk.Ref{Volume: 2 + clone}))
		r.expectSound()
	}
	r.save()
	if data, index := r.allocated(files.SlotFile), r.allocated(indexFile); data+index > 0 {
		t.Errorf("%d blocks of data and %d of the index are left", data, index)
	}
}

// export returns the copies that a resync would send for a chunk.
func (r *rig) export(ref chunk.Ref, to *Store) (copies []chunk.Copy) {
	r.t.Helper()
	surveys, err := r.SurveyChunks([]chunk.Ref{ref}, 0)
	must(r.t, err)
	for _, l := range surveys[0].Layers {
		for i := range uint8(chunk.Parts) {
			if part := (chunk.Part{Ref: ref, Seq: l.Seq, Part: i}); l.Parts>>i&1 != 0 {
				theirs, err := to.Outline(part)
				must(r.t, err)
				c, _, err := r.Differ(part, theirs)
				must(r.t, err)
				c.Shared, err = r.Shared(part)
				must(r.t, err)
				copies = append(copies, withoutShared(c))
			}
		}
	}
	return copies
}

func (r *rig) install(copies []chunk.Copy) error {
	return await(func(done func(error)) error { return r.Install(r.t.Context(), 0, copies, done) })
}

// A rebuild writes aged data once, keeps its sharing, needs no compaction, and survives a power
// failure before any checkpoint.
func TestInstall(t *testing.T) {
	t.Parallel()
	from, to, rng, content := newRig(t), newRig(t), newRand(5), distinct(1, mib)
	from.apply(writeOp(ref10, 1, 0, content))
	for seq := chunk.Seq(2); seq <= 5; seq++ {
		from.scribble(rng, seq, content, 12)
	}
	from.flatten(2, frozen(1, 5, nil))
	clone := from.export(chunk.Ref{Volume: 2}, to.Store)
	if err := to.install(clone); !errors.Is(err, ErrNotReady) {
		t.Errorf("Install of a clone without its source = %v", err)
	}
	journaled := to.journal.Written()
	must(t, to.install(from.export(ref10, to.Store)))
	must(t, to.install(clone))
	if journaled = to.journal.Written() - journaled; journaled > 64<<10 {
		t.Errorf("%d bytes were journaled", journaled)
	}
	to.disk.Kill(to.Store)
	to.disk.Lose(rng)
	to.Store = mustOpen(t, "", to.opts)
	to.apply(writeOp(chunk.Ref{Volume: 3}, 1, 0, stamped(7, chunk.PartBlocks)))
	to.reads.Store(0)
	to.expect(head(1), 0, 0, content)
	to.expect(head(2), 0, 0, content)
	if reads, blocks := to.reads.Load(), to.allocated(files.SlotFile); reads != 2 || blocks != mib+2*chunk.PartBlocks {
		t.Errorf("%d reads for both volumes, %d blocks", reads, blocks)
	}
	to.expectSound()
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

// A corrupt index page costs its own parts until a resync. It exposes no older data, frees nothing
// and does not stop the store.
func TestCorruptIndexPage(t *testing.T) {
	t.Parallel()
	for name, corrupt := range map[string]func(d *vfstest.Disk, page int64){
		"flipped bit": func(d *vfstest.Disk, page int64) { d.Corrupt(indexFile, page*chunk.BlockSize+9) },
		"bad sector":  func(d *vfstest.Disk, page int64) { d.Spoil(indexFile, page) },
	} {
		t.Run(name, func(t *testing.T) {
			r, peer, clone := newRig(t), newRig(t), chunk.Ref{Volume: 2}
			view := chunk.NewView(2, chunk.NewLineage(), frozen(1, 1, nil))
			both := func(op chunk.Op) { r.apply(op); peer.apply(op) }
			both(writeOp(ref10, 1, 0, stamped(1, 3)))
			both(writeOp(clone, 1, 0, stamped(2, 2)))
			r.reopen()
			corrupt(r.disk, 1) // the pages are in order of volume
			unreadable := func(when string) {
				t.Helper()
				if err := r.ReadAt(view, clone, make([]byte, chunk.BlockSize), 0); !errors.Is(err, ErrDamaged) {
					t.Errorf("read %s = %v", when, err)
				}
			}
			unreadable("of the corrupt page")
			both(writeOp(clone, 2, 1, stamped(3, 1)))
			both(writeOp(clone, 2, mib, stamped(4, 1)))
			both(chunk.Op{Kind: chunk.OpFlatten, Ref: clone, Len: chunk.MaxOp, Views: []*chunk.View{frozen(2, 2, view.Parent())}})
			r.reopen()
			unreadable("after a write and a flatten")
			r.expect(view, 0, 1, stamped(3, 1))
			r.expect(view, 0, mib, stamped(4, 1))
			if _, _, err := r.Differ(chunk.Part{Ref: clone, Seq: 1}, chunk.Outline{}); !errors.Is(err, ErrDamaged) {
				t.Errorf("Differ of the lost part = %v", err)
			}
			copysets, err := r.Incomplete()
			changes, failed := r.Changes(0, chunk.Ref{}, 10, r.lsn)
			if len(copysets) != 1 || len(changes) != 1 || changes[0].Layers[1].Fresh != 1 || errors.Join(err, failed) != nil {
				t.Fatalf("incomplete copysets %v, changes %+v: %v, %v", copysets, changes, err, failed)
			}

			must(t, r.install(peer.export(clone, r.Store)))
			r.reopen()
			r.expect(view, 0, 0, slices.Concat(stamped(2, 1), stamped(3, 1), stamped(1, 1)))
			ours, err := r.Digest(clone)
			theirs, _ := peer.Digest(clone)
			if copysets, _ := r.Incomplete(); len(copysets) > 0 || !slices.Equal(ours, theirs) || err != nil {
				t.Errorf("after the resync: incomplete %v, digests %v and %v: %v", copysets, ours, theirs, err)
			}
			if used := r.packed.Load().data.Usage().Used; used != 9 {
				t.Errorf("%d blocks are counted, want 7 and the 2 of the lost record", used)
			}
			must(t, r.Reclaim(t.Context()))
			if used := r.packed.Load().data.Usage().Used; used != 7 {
				t.Errorf("%d blocks are counted after Reclaim, want 7", used)
			}
			r.expectSound()
		})
	}
}

// The loss of a chunk's key does not make a clone read from its parent.
func TestLostDirectoryIsDetected(t *testing.T) {
	t.Parallel()
	r, clone := newRig(t), chunk.Ref{Volume: 2}
	r.apply(writeOp(ref10, 1, 0, stamped(1, 1)))
	r.apply(writeOp(clone, 1, 0, stamped(2, 1)))
	r.save()
	dropKey(t, r.Store, "chunks", []byte{0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0})
	r.reopen()
	for _, want := range []error{ErrReopen, ErrDamaged} {
		err := r.ReadAt(chunk.NewView(2, chunk.NewLineage(), frozen(1, 1, nil)), clone, make([]byte, chunk.BlockSize), 0)
		if !errors.Is(err, want) {
			t.Errorf("read = %v, want %v", err, want)
		}
		r.reopen()
	}
	r.apply(writeOp(clone, 2, 1, stamped(3, 1))) // does not stop the store
	r.reopen()
	r.expect(head(2), 0, 1, stamped(3, 1))
	if copysets, err := r.Incomplete(); len(copysets) != 1 || err != nil {
		t.Errorf("incomplete copysets %v: %v", copysets, err)
	}
	r.apply(deletion(clone))
	r.expect(head(1), 0, 0, stamped(1, 1))
}

// Blocks that are referenced but counted as free are reported, and never handed out.
func TestMiscountedBlocksAreNotReused(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.apply(writeOp(ref10, 1, 0, distinct(1, chunk.PartBlocks)))
	r.save()
	var wrong blockspace.Changes
	wrong.Remove(blockspace.First(1) + 5)
	changeCounts(t, r.Store, &wrong)
	if err := miscounted(r.packed.Load()); !errors.Is(err, ErrDamaged) {
		t.Errorf("audit = %v", err)
	}
	var findings []Finding
	must(t, r.packed.Load().check(t.Context(), func(f Finding) { findings = append(findings, f) }, unpaced))
	if len(findings) != 1 {
		t.Errorf("the scrub found %v", findings)
	}
	r.reopen()
	r.disk.Leave(1 << 20) // holes are filled first
	r.apply(writeOp(ref10, 2, mib, distinct(100, 8)))
	r.save()
	r.expect(head(1), 0, 0, distinct(1, chunk.PartBlocks))
}

// Changes lists exactly the changed and deleted chunks, until a resync makes older deletions unknown.
func TestChanges(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	at := func(i uint32) chunk.Ref { return chunk.Ref{Volume: 1, Index: i} }
	for i := range uint32(4) {
		r.apply(writeOp(at(i), 1, 0, stamped(1, 1)))
	}
	r.save()
	r.apply(writeOp(at(1), 2, 0, stamped(2, 1)))
	r.apply(deletion(at(3)))
	for range 2 {
		changes, err := r.Changes(0, chunk.Ref{}, 10, 4)
		if len(changes) != 2 || changes[0].Ref != at(1) || changes[1].Ref != at(3) || changes[1].Layers != nil || err != nil {
			t.Errorf("changes %+v: %v", changes, err)
		}
		if indices, err := r.Written(0, 1, []chunk.Range{{From: 2, To: 5}}); !slices.Equal(indices, []uint32{1}) || err != nil {
			t.Errorf("written %v: %v", indices, err)
		}
		r.reopen()
	}
	must(t, await(func(done func(error)) error { return r.Trust(t.Context(), 0, 1, done) }))
	r.reopen()
	if _, err := r.Changes(0, chunk.Ref{}, 10, 4); !errors.Is(err, ErrChangesUnknown) {
		t.Errorf("Changes from before the resync = %v", err)
	}
}

// The scrub reads a MiB with one direct request, and a repair survives a restart.
func TestScrubOfPackedStore(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.apply(writeOp(ref10, 1, 0, distinct(1, mib)))
	r.save()
	direct := r.disk.Count("pass slots")
	r.expectSound()
	if direct = r.disk.Count("pass slots") - direct; direct != 1 || r.reads.Load() != 1 {
		t.Errorf("%d reads, %d of them direct", r.reads.Load(), direct)
	}
	r.disk.Corrupt(files.SlotFile, 70*chunk.BlockSize)
	var findings []Finding
	must(t, r.Check(t.Context(), func(f Finding) { findings = append(findings, f) }))
	if len(findings) != 1 || findings[0].Block != 70 {
		t.Fatalf("findings %v", findings)
	}
	if err := r.Repair(ref10, 1, 70, stamped(1, 1)); !errors.Is(err, chunk.ErrInvalid) {
		t.Errorf("repair with other content = %v", err)
	}
	must(t, r.Repair(ref10, 1, 70, stamped(71, 1)))
	r.reopen()
	r.expectSound()
}

// An automatic scrub of 20 TB pauses for no more than half of its period.
func TestScrubRateFollowsTheData(t *testing.T) {
	const stored = 20e12
	s := scrubber{adapts: true, period: 7 * 24 * time.Hour}
	if s.adjust(stored); stored/float64(s.rate) > s.period.Seconds()/2+1 {
		t.Errorf("%d bytes per second", s.rate)
	}
}

// A failed write or sync of any file stops the store, and loses no acknowledged write.
func TestFailureOfPackedStoreIsFinal(t *testing.T) {
	t.Parallel()
	for _, failing := range []string{"write slots", "sync slots", "write index", "sync index", "write index.db"} {
		r := newRig(t)
		r.apply(writeOp(ref10, 1, 0, stamped(1, 1)))
		r.disk.Fail(failing)
		if err := r.Checkpoint(t.Context()); !errors.Is(err, ErrStopped) {
			t.Errorf("%s: checkpoint = %v", failing, err)
		}
		r.disk.Fail("")
		if err := r.do(writeOp(ref10, 1, 0, stamped(2, 1))); !errors.Is(err, ErrStopped) {
			t.Errorf("%s: write = %v", failing, err)
		}
		r.disk.Kill(r.Store)
		r.disk.Heal()
		r.disk.Lose(newRand(1))
		r.Store = mustOpen(t, "", r.opts)
		r.expect(head(1), 0, 0, stamped(1, 1))
	}
}

// A store can open, delete and trim on a disk that others have filled to the last byte.
func TestPackedStoreOnFullDisk(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(o *Options) { o.ReserveBytes = 8 << 20 * reserveShare })
	r.apply(writeOp(ref10, 1, 0, distinct(1, mib)))
	r.apply(writeOp(ref10, 1, mib, distinct(1, 40)))
	r.disk.Occupy(true)
	r.disk.Kill(r.Store)
	r.disk.Lose(newRand(1))
	r.Store = mustOpen(t, "", r.opts)
	if err := r.Admit(chunk.BlockSize); !errors.Is(err, ErrNoSpace) {
		t.Errorf("Admit = %v", err)
	}
	r.apply(zeroOp(ref10, 1, 0, mib))
	r.save()
	r.save()
	r.expect(head(1), 0, mib, distinct(1, 40))
	if n := r.allocated(files.SlotFile); n != 40 {
		t.Errorf("%d blocks are allocated", n)
	}
}

// Readers never see an old or foreign block while the store is converted, written back, compacted
// and saved in the background.
func TestReadsBesideBackgroundWork(t *testing.T) {
	t.Parallel()
	const blocks = 2 * chunk.PartBlocks
	r := newLegacyRig(t, func(o *Options) {
		o.CheckpointBytes, o.CacheBytes, o.FreeEvery, o.ScrubBytes, o.ScrubPeriod = 256<<10, 256<<10, time.Millisecond, 1<<30, time.Millisecond
	})
	must(t, r.Advance(slotted))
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
		if step == 100 {
			running.Go(func() {
				if err := r.Convert(t.Context()); err != nil {
					t.Error(err)
				}
			})
		}
		first, n := rng.IntN(blocks), 1
		if rng.IntN(100) == 0 {
			first, n = first/chunk.PartBlocks*chunk.PartBlocks, chunk.PartBlocks
		}
		r.apply(writeOp(ref10, 1, first, distinct((step+1)*blocks+uint64(first), n)))
		for i := first; i < first+n; i++ {
			acked[i].Store((step+1)*blocks + uint64(i))
		}
	}
	must(t, r.Convert(t.Context()))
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
		busy := r.allocated(indexFile)
		r.save()
		if idle := r.allocated(indexFile); idle != chunks || busy <= idle && seq == 2 {
			t.Errorf("the index takes %d blocks, and %d once idle", busy, idle)
		}
	}
	r.reopen()
	r.expectSound()
}

// Whole-part overwrites request a checkpoint to free the replaced slots: early if the disk has little
// free space, and later if it has much.
func TestReplacedSlotsRequestCheckpoint(t *testing.T) {
	t.Parallel()
	for _, plenty := range []bool{false, true} {
		r := newRig(t, func(o *Options) { o.CheckpointBytes, o.FreeEvery = 1<<30, time.Hour })
		if !plenty {
			r.disk.Leave(512 << 20)
		}
		r.save()
		must(t, r.lockCheckpoint(t.Context())) // so that no checkpoint satisfies the request
		r.demandCheckpoint()
		for len(r.due) > 0 { // until the checkpoint goroutine waits for the lock
			time.Sleep(time.Millisecond)
		}
		data := filled(chunk.PartBlocks, 1)
		for range maxUnreferencedSlots + 1 {
			r.apply(writeOp(ref10, 1, 0, data))
		}
		if requested := len(r.due) > 0; requested == plenty {
			t.Errorf("with plenty of space: %t; checkpoint requested: %t", plenty, requested)
		}
		r.unlockCheckpoint()
		must(t, r.Close())
	}
}
