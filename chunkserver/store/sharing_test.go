package store

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"iter"
	"maps"
	"slices"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
)

// lastClone is the highest ID in the family that newFamily creates.
const lastClone = 12

// newFamily returns a store with an image of 1 MiB in volume 1, and its flattened clones. It calls each after each change.
func newFamily(t *testing.T, each func(*rig)) *rig {
	r := newRig(t)
	r.apply(writeOp(ref10, 1, 0, distinct(1, mib)))
	for clone := chunk.VolumeID(2); clone <= lastClone; clone++ {
		r.flatten(clone, frozen(1, 1, nil))
		each(r)
		if clone%4 == 0 {
			r.save()
			each(r)
		}
	}
	return r
}

func (r *rig) expectUsed(blocks uint64) {
	r.t.Helper()
	usage, err := r.Usage()
	must(r.t, err)
	if got := usage.Used / chunk.BlockSize; got != blocks {
		r.t.Errorf("%d blocks count as used, want %d", got, blocks)
	}
}

func TestUsedCountsSharedBlocksOnce(t *testing.T) {
	t.Parallel()
	from, to := newFamily(t, func(r *rig) { r.expectUsed(mib) }), newRig(t)
	for volume := chunk.VolumeID(1); volume <= lastClone; volume++ {
		must(t, to.install(from.export(chunk.Ref{Volume: volume}, to.Store)))
		to.expectUsed(mib)
	}
	to.losePower(1)
	to.expectUsed(mib)

	from.apply(writeOp(chunk.Ref{Volume: lastClone}, 1, 0, stamped(7, 3)))
	from.reopen()
	for volume := chunk.VolumeID(1); volume < lastClone; volume++ {
		from.apply(deletion(chunk.Ref{Volume: volume}))
		from.expectUsed(mib + 3)
	}
	from.apply(deletion(chunk.Ref{Volume: lastClone}))
	from.expectUsed(0)
}

func TestSizeFollowsOnlyOtherFiles(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	size := func() uint64 {
		r.measureSize()
		usage, err := r.Usage()
		must(t, err)
		return usage.Size
	}

	r.disk.Leave(64 << 20)
	empty := size()
	r.apply(writeOp(ref10, 1, 0, distinct(1, mib)))
	r.flatten(2, frozen(1, 1, nil))
	r.save()
	if usage, _ := r.Usage(); usage.Index == 0 {
		t.Error("the index has no size")
	}
	if got := size(); got != empty || empty == 0 {
		t.Errorf("the size was %d, and is %d with data", empty, got)
	}

	space, err := r.disk.Space()
	must(t, err)
	r.disk.Leave(int64(space.Free.Bytes) - 8<<20)
	if got := size(); got != empty-8<<20 {
		t.Errorf("the size was %d, and is %d after another program has taken 8 MiB", empty, got)
	}
}

// storedBy returns the blocks that count for a volume in the total of its family.
func (r *rig) storedBy(volume chunk.VolumeID) uint64 {
	r.t.Helper()
	lives, err := livesOf(r.Store, Whole{ID: volume}, everyChunk)
	must(r.t, err)
	decoded, err := space.Parse(lives.Encode())
	must(r.t, err)

	_, _, part := decoded.Blocks()
	divided, first := decoded.SharedParts()
	return part - divided + first
}

// The leader adds up counts from different times, so each must be right before, during and after a checkpoint.
func TestFlattenChangesNoTotal(t *testing.T) {
	t.Parallel()
	expect := func(r *rig, want map[chunk.VolumeID]uint64) {
		t.Helper()
		for volume := chunk.VolumeID(1); volume <= lastClone+1; volume++ {
			if got := r.storedBy(volume); got != want[volume] {
				t.Fatalf("%d blocks count for volume %d, want %d", got, volume, want[volume])
			}
		}
	}
	r := newFamily(t, func(r *rig) { expect(r, map[chunk.VolumeID]uint64{1: mib}) })

	// The last clone's first writes are in the layer that also receives inherited blocks.
	r.apply(writeOp(ref10, 2, 0, stamped(7, 5)))
	r.apply(writeOp(chunk.Ref{Volume: lastClone + 1}, 1, 3, stamped(8, 4)))
	r.flatten(lastClone+1, frozen(1, 2, nil))
	expect(r, map[chunk.VolumeID]uint64{1: mib + 5, lastClone + 1: 4})
	r.losePower(1)
	expect(r, map[chunk.VolumeID]uint64{1: mib + 5, lastClone + 1: 4})
	r.save()
	expect(r, map[chunk.VolumeID]uint64{1: mib + 5, lastClone + 1: 4})

	r.apply(deletion(ref10))
	r.save()
	expect(r, map[chunk.VolumeID]uint64{2: mib, lastClone + 1: 4 + 3})
}

// Version 0.12.0 has saved the owners of shared blocks without their ranks.
func TestUnrankedBlocksAreCountedAgain(t *testing.T) {
	t.Parallel()
	r := newFamily(t, func(*rig) {})
	r.storedBy(1)
	must(t, r.update(func(tx *bbolt.Tx) error {
		const counts, corrections, rankAt = kv.Bucket("lives"), kv.Bucket("corrections"), 12
		volume := binary.BigEndian.AppendUint64(nil, 1)
		ranked, correction := maps.Collect(keyed(counts, tx, volume)), maps.Collect(keyed(corrections, tx, volume))
		for key, value := range ranked {
			plain := []byte(key)
			plain[rankAt] = 0
			must(t, errors.Join(counts.Delete(tx, []byte(key)), counts.Put(tx, plain, value)))
		}
		for key, value := range correction {
			lives, err := space.Parse(value)
			must(t, errors.Join(err, corrections.Put(tx, []byte(key), withoutRanks(lives).Encode())))
		}
		return nil
	}))

	r.reopen()
	if got := r.storedBy(1); got != mib {
		t.Errorf("%d blocks count for the image, want %d", got, mib)
	}
}

// keyed iterates over copies of the rows with a prefix.
func keyed(bucket kv.Bucket, tx *bbolt.Tx, prefix []byte) iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		for key, value := range bucket.All(tx, prefix, prefix) {
			if !yield(string(key), bytes.Clone(value)) {
				return
			}
		}
	}
}

// A clone's first writes are in the layer that also has inherited blocks, and may replace those after the flatten.
func TestDiffOmitsOnlySharedBlocks(t *testing.T) {
	t.Parallel()
	r, clone := newFamily(t, func(*rig) {}), chunk.Ref{Volume: lastClone + 1}
	r.apply(writeOp(ref10, 2, 0, stamped(7, 4)))
	r.apply(writeOp(clone, 1, 8, stamped(8, 1)))
	r.flatten(clone.Volume, frozen(1, 2, nil))
	r.apply(writeOp(clone, 1, 1, stamped(9, 1)))
	r.apply(zeroOp(clone, 1, 9, 1))

	for range 2 {
		for base, want := range map[*chunk.View]uint64{head(1): 0b11_0000_0010, head(2): 0b11_0000_1111} {
			got, err := r.index.Diff(head(clone.Volume), base, 0, allBlocks)
			if got != (chunk.BlockSet{want}) || err != nil {
				t.Errorf("the clone differs from volume %d in %b, want %b: %v", base.Volume(), got[:4], want, err)
			}
		}
		r.reopen()
	}
}

func TestPassReadsSharedBlocksOnce(t *testing.T) {
	t.Parallel()
	r := newFamily(t, func(*rig) {})
	for name, pass := range map[string]func() error{
		"scrub":              func() error { return r.scrub(t.Context()) },
		"check":              func() error { return r.Check(t.Context(), func(f Finding) { t.Error(f) }) },
		"scrub of a replica": func() error { return r.scrubReplica(t.Context(), 0) },
		"pass": func() error {
			pass := r.NewPass()
			_, first := pass.CheckChunk(t.Context(), ref10)
			_, second := pass.CheckChunk(t.Context(), chunk.Ref{Volume: lastClone})
			return errors.Join(first, second)
		},
	} {
		r.reads.Store(0)
		must(t, pass())
		if reads := r.reads.Load(); reads != 1 {
			t.Errorf("the %s has read the image %d times", name, reads)
		}
	}
}

func TestCorruptSharedBlockIsFoundInEachClone(t *testing.T) {
	t.Parallel()
	r := newFamily(t, func(*rig) {})
	entry, err := r.index.Entry(chunk.Part{Ref: ref10, Seq: 1})
	must(t, err)
	at, _ := entry.Locations[5].Addr()
	must(t, errors.Join(r.data.Write(stamped(99, 1), at), r.data.Sync()))

	findings := 0
	must(t, r.Check(t.Context(), func(Finding) { findings++ }))
	if findings != lastClone {
		t.Errorf("%d of %d volumes have a finding", findings, lastClone)
	}
}

func TestSharedCopiesNeedNoData(t *testing.T) {
	t.Parallel()
	from, to := newFamily(t, func(*rig) {}), newRig(t)
	must(t, to.install(from.export(ref10, to.Store)))
	clone := chunk.Ref{Volume: lastClone}
	from.apply(writeOp(clone, 1, 0, stamped(7, 1)))
	from.save()

	parts := []chunk.Part{{Ref: clone, Seq: 1}}
	for i := range uint8(mib / chunk.PartBlocks) {
		parts = append(parts, chunk.Part{Ref: clone, Part: i})
	}
	from.reads.Store(0)
	copies := from.SharedCopies(parts)
	if reads := from.reads.Load(); reads != 0 || len(copies) != len(parts)-1 {
		t.Fatalf("%d of %d parts are shared, after %d reads", len(copies), len(parts), reads)
	}

	must(t, to.install(slices.Collect(maps.Values(copies))))
	to.expect(head(lastClone), 0, 0, distinct(1, mib))
	to.expectUsed(mib)
}

// checkChunk verifies all blocks of one chunk.
func (s *Store) checkChunk(ctx context.Context, ref chunk.Ref, report func(Finding), pace func(context.Context, int) error) error {
	return s.checkInPass(ctx, ref, newVerifiedBlocks(pace), report, pace)
}

// The primary does not read a shared block, so only the member knows that its first owner could not get it.
func TestCloneOfMissingBlockIsMissingToo(t *testing.T) {
	t.Parallel()
	from, to := newFamily(t, func(*rig) {}), newRig(t)
	image, clone := chunk.Part{Ref: ref10, Seq: 1}, chunk.Part{Ref: chunk.Ref{Volume: 2}}
	entry, err := from.index.Entry(image)
	must(t, err)
	at, _ := entry.Locations[5].Addr()
	must(t, from.data.Write(stamped(99, 1), at))

	remains, _, err := from.Remains(image, chunk.Outline{})
	must(t, err)
	must(t, to.install([]chunk.Copy{remains}))
	must(t, to.install([]chunk.Copy{from.SharedCopies([]chunk.Part{clone})[clone]}))
	if left := to.Scrub().Left; left != 2 {
		t.Errorf("%d blocks are known to be missing, want one in each volume", left)
	}
}

// A query may find no time for the corrections. It must then not answer with the counts that the checkpoint has saved.
func TestSavedInheritanceAwaitsItsCorrection(t *testing.T) {
	t.Parallel()
	r, clone := newFamily(t, func(*rig) {}), chunk.Ref{Volume: lastClone + 1}
	r.apply(writeOp(clone, 1, 0, stamped(7, 1)))
	r.save()
	r.storedBy(clone.Volume)

	r.flatten(clone.Volume, frozen(1, 1, nil))
	r.save()
	if lives, _ := r.index.Lives(index.Query{Volume: clone.Volume, Wanted: everyChunk}); lives != nil {
		t.Errorf("the index answers with %v", lives)
	}
}

// withoutRanks returns l as versions before 0.13.0 have stored it.
func withoutRanks(l space.Lives) space.Lives {
	plain := make(space.Lives, len(l))
	for life, n := range l {
		life.Rank = space.Unranked
		plain[life] += n
	}
	return plain
}
