package store

import (
	"errors"
	"slices"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// imageMiB is the size of the image in these tests. Its records fill imagePages pages.
const imageMiB, imagePages = 6, 2

func newImage(t *testing.T) *rig {
	r := newRig(t)
	for i := range imageMiB {
		r.apply(writeOp(ref10, 1, i*mib, distinct(uint64(1+i*mib), mib)))
	}
	r.save()
	return r
}

func (r *rig) expectPages(when string, want int64) {
	r.t.Helper()
	r.save()
	if got := r.pages.Usage().Used; got != want {
		r.t.Errorf("%s, the index has %d pages, want %d", when, got, want)
	}
	must(r.t, r.change(func() error { return r.index.Audit(func(err error) { r.t.Error(err) }) }))
}

func (r *rig) expectImage(volume chunk.VolumeID) {
	r.t.Helper()
	for i := range imageMiB {
		r.expect(head(volume), 0, i*mib, distinct(uint64(1+i*mib), mib))
	}
}

func TestFlattenedClonesSharePages(t *testing.T) {
	t.Parallel()
	r := newImage(t)
	for clone := chunk.VolumeID(2); clone <= lastClone; clone++ {
		r.flatten(clone, frozen(1, 1, nil))
		if clone%4 == 0 {
			r.save()
		}
	}
	r.expectPages("after the flattens", 2*imagePages)

	rebuilt := newRig(t)
	for volume := chunk.VolumeID(1); volume <= lastClone; volume++ {
		must(t, rebuilt.install(r.export(chunk.Ref{Volume: volume}, rebuilt.Store)))
	}
	rebuilt.expectPages("after a resync", 2*imagePages)

	// The chunk that has written the pages changes most of one, and is then deleted.
	for part := range 10 {
		r.apply(writeOp(chunk.Ref{Volume: 2}, 1, part*chunk.PartBlocks, stamped(7, 1)))
	}
	r.expectPages("after the writes", 2*imagePages+1)
	r.apply(deletion(ref10))
	r.apply(deletion(chunk.Ref{Volume: 2}))
	r.expectPages("after the deletions", imagePages)

	for clone := chunk.VolumeID(3); clone <= lastClone; clone++ {
		r.apply(writeOp(chunk.Ref{Volume: 100}, 1, int(clone), stamped(8, 1))) // it takes any page that was freed
		r.save()
		r.losePower(uint64(clone))
		r.expectImage(clone)
		r.apply(deletion(chunk.Ref{Volume: clone}))
	}
	r.expectPages("at the end", 1)
}

// A clone that has written before its flatten shares the pages with its other records.
func TestWrittenClonesSharePages(t *testing.T) {
	t.Parallel()
	r := newImage(t)
	for clone := chunk.VolumeID(2); clone <= lastClone; clone++ {
		r.apply(writeOp(chunk.Ref{Volume: clone}, 1, int(clone)*chunk.PartBlocks, stamped(uint64(clone)<<32, 1)))
		r.flatten(clone, frozen(1, 1, nil))
		r.save()
	}
	r.expectPages("after the flattens", 2*imagePages+lastClone-2)

	r.reopen()
	for clone := chunk.VolumeID(2); clone <= lastClone; clone++ {
		want := distinct(1, imageMiB*mib)
		copy(blockOf(want, int(clone)*chunk.PartBlocks), stamped(uint64(clone)<<32, 1))
		for i, some := range slices.Collect(slices.Chunk(want, chunk.MaxOp)) {
			r.expect(head(clone), 0, i*mib, some)
		}
	}
}

// A freed page keeps its content until it is reused.
func TestFreedPageIsNotShared(t *testing.T) {
	t.Parallel()
	r := newImage(t)
	r.flatten(2, frozen(1, 1, nil))
	r.save()
	r.apply(deletion(chunk.Ref{Volume: 2}))
	r.save()

	r.pages.SetTight(true) // the next pages go to the holes
	r.flatten(3, frozen(1, 1, nil))
	r.apply(writeOp(chunk.Ref{Volume: 4}, 1, 0, stamped(7, 1)))
	r.expectPages("after the second flatten", 2*imagePages+1)
	r.reopen()
	r.expectImage(3)
}

func TestCrashDuringSharing(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for seed := range testseed.Range(t, 8) {
		r := newImage(t)
		r.flatten(2, frozen(1, 1, nil))
		r.save()

		// The checkpoint that shares the pages also frees their only owner, and does not commit.
		r.flatten(3, frozen(1, 1, nil))
		r.apply(deletion(chunk.Ref{Volume: 2}))
		_, changes, err := r.capture(false)
		must(t, errors.Join(err, r.index.WritePages(changes)))
		r.losePower(seed)

		r.expectImage(3)
		r.expectPages("after the replay", 2*imagePages)
	}
}

// freshParts returns the parts of a chunk's first layer that a resync compares.
func (r *rig) freshParts(ref chunk.Ref, trusted chunk.LSN) uint64 {
	r.t.Helper()
	surveys, err := r.SurveyChunks([]chunk.Ref{ref}, trusted)
	must(r.t, err)
	return surveys[0].Layers[0].Fresh
}

// The entries in a shared page count as changed by each clone's own flatten, and not by its later writes.
func TestSharedEntriesHaveTheirClonesLSN(t *testing.T) {
	t.Parallel()
	const allParts = 1<<(imageMiB*chunk.MaxOp/chunk.PartSize) - 1
	r, clone := newImage(t), chunk.Ref{Volume: 3}
	r.flatten(2, frozen(1, 1, nil))
	before := r.lsn
	r.flatten(3, frozen(1, 1, nil))
	flattened := r.lsn
	r.save()
	r.apply(writeOp(clone, 1, 0, stamped(7, 1)))

	expect := func(when string, sinceFlatten uint64) {
		t.Helper()
		if got := r.freshParts(clone, before); got != allParts {
			t.Errorf("%s, parts %x have changed in the flatten, want all", when, got)
		}
		if got := r.freshParts(clone, flattened); got != sinceFlatten {
			t.Errorf("%s, parts %x have changed since the flatten, want %x", when, got, sinceFlatten)
		}
		for trusted, want := range map[chunk.LSN]bool{before: false, r.lsn: true} {
			if got, err := r.index.Unchanged(chunk.Part{Ref: clone, Part: 5}, trusted); got != want || err != nil {
				t.Errorf("%s, a part is unchanged after LSN %d: %v, %v", when, trusted, got, err)
			}
		}
	}
	expect("in memory", 0)
	r.reopen()
	expect("after a restart", 0)

	// Version 0.12.0 saves the member without the last stamp.
	must(t, r.update(func(tx *bbolt.Tx) error {
		const members = kv.Bucket("members")
		key := []byte{0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0}
		member := members.Get(tx, key)
		return members.Put(tx, key, slices.Clone(member[:len(member)-1]))
	}))
	r.reopen()
	expect("without the stamp", allParts)
}

func TestWriteAfterFlattenKeepsItsLSN(t *testing.T) {
	t.Parallel()
	r, clone := newImage(t), chunk.Ref{Volume: 2}
	r.flatten(2, frozen(1, 1, nil))
	flattened := r.lsn
	r.apply(writeOp(clone, 1, 0, stamped(7, 1))) // in the same checkpoint
	r.reopen()

	if unchanged, err := r.index.Unchanged(chunk.Part{Ref: clone, Seq: 1}, flattened); unchanged || err != nil {
		t.Errorf("the written part is unchanged since the flatten: %v, %v", unchanged, err)
	}
}

// A corrupt shared page costs the records of each clone. The restored records share blocks and pages again.
func TestCorruptSharedPage(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	r, peer := newImage(t), newImage(t)
	for clone := chunk.VolumeID(2); clone <= lastClone; clone++ {
		r.flatten(clone, frozen(1, 1, nil))
		peer.flatten(clone, frozen(1, 1, nil))
	}
	r.save()
	r.index.SetCacheLimit(0)
	r.disk.Corrupt(layout.IndexFile, imagePages*chunk.BlockSize+9)

	r.flatten(lastClone+1, frozen(1, 1, nil))
	r.reopen()
	r.expectImage(lastClone + 1)

	for clone := chunk.VolumeID(2); clone <= lastClone; clone++ {
		ref := chunk.Ref{Volume: clone}
		if err := r.ReadAt(head(clone), ref, make([]byte, chunk.BlockSize), 0); !errors.Is(err, ErrDamaged) {
			t.Errorf("read of clone %d = %v", clone, err)
		}
		must(t, r.install(peer.export(ref, r.Store)))
		r.expectImage(clone)
	}
	must(t, r.Reclaim(t.Context()))
	r.expectComplete()
	r.expectUsed(imageMiB * mib)
	r.expectPages("after the repair", 3*imagePages)
}
