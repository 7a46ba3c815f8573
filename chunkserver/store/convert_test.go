package store

import (
	"errors"
	"slices"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
)

// dropKey deletes a key from the database, as corruption might.
func dropKey(t *testing.T, s *Store, bucket string, key []byte) {
	t.Helper()
	must(t, s.meta.db.Update(func(tx *bbolt.Tx) error { return tx.Bucket([]byte(bucket)).Delete(key) }))
}

// changeCounts saves reference counts that the index does not justify.
func changeCounts(t *testing.T, s *Store, changes *blockspace.Changes) {
	t.Helper()
	data, update := s.packed.Load().data, &blockspace.Update{Changes: changes}
	must(t, s.meta.db.Update(func(tx *bbolt.Tx) error { return data.Save(tx, update) }))
	data.Saved(update)
}

// oldFamily returns a store in format 6 with a volume and two flattened clones, which share a slot
// and a layer file, and the content of all three.
func oldFamily(t *testing.T) (r *rig, content []byte) {
	r = newLegacyRig(t, func(o *Options) { o.SegmentBytes = 384 << 10 })
	must(t, r.Advance(slotted))
	content = distinct(1, chunk.PartBlocks+10)
	r.apply(writeOp(ref10, 1, 0, content[:chunk.PartSize]))
	r.apply(writeOp(ref10, 1, chunk.PartBlocks, content[chunk.PartSize:]))
	r.save()
	r.flatten(2, frozen(1, 1, nil))
	r.flatten(3, frozen(1, 1, nil))
	return r, content
}

// The power fails at each disk operation of a conversion. The next one completes it, with the same
// content and the same sharing.
func TestConversionSurvivesLossOfPower(t *testing.T) {
	t.Parallel()
	for n, interrupted := 1, true; interrupted; n += weight(1, 5) {
		r, content := oldFamily(t)
		r.disk.CutAfter(n)
		interrupted = r.Convert(t.Context()) != nil
		r.disk.Kill(r.Store)
		r.disk.Crash(newRand(uint64(n)))
		r.Store = mustOpen(t, "", r.opts)
		r.expect(head(3), 0, 0, content)
		must(t, r.Convert(t.Context()))
		r.expectSound()
		for volume := range chunk.VolumeID(3) {
			r.expect(head(1+volume), 0, 0, content)
		}
		if used := r.packed.Load().data.Usage().Used; used != chunk.PartBlocks+10 {
			t.Errorf("operation %d: %d blocks are stored", n, used)
		}
		if progress := r.Conversion(); progress != (Conversion{Done: 1}) || slices.Contains(r.disk.Names("."), files.Dir) {
			t.Errorf("operation %d: progress %+v, files %v", n, progress, r.disk.Names("."))
		}
		if lastOf(r.Store, 0).Tokens[1].Seq != 1 {
			t.Errorf("operation %d: the token is lost", n)
		}
		must(t, r.Close())
	}
}

// A conversion needs far less free space than the layer files take.
func TestConversionNeedsLittleSpace(t *testing.T) {
	t.Parallel()
	r := newLegacyRig(t)
	const chunks = 12
	for i := range uint32(chunks) {
		r.apply(writeOp(chunk.Ref{Volume: 1, Index: i}, 1, 1, stamped(uint64(i), mib)))
	}
	r.reopen()
	r.save()
	r.disk.Leave(512 << 10)
	if err := r.Convert(t.Context()); !errors.Is(err, ErrNoSpace) || r.Format() != slotted || r.Conversion().Active {
		t.Fatalf("Convert on a full disk = %v, format %d", err, r.Format())
	}
	r.disk.Leave(5 << 20) // a journal segment may take 2 MiB of it
	must(t, r.Convert(t.Context()))
	for i := range uint32(chunks) {
		r.expect(head(1), i, 1, stamped(uint64(i), mib))
	}
}

// A file with an unreadable block stays until the block is repaired. Meanwhile the store serves,
// and a flatten shares the file's other blocks.
func TestConversionKeepsUnreadableFile(t *testing.T) {
	t.Parallel()
	r := newLegacyRig(t)
	r.apply(writeOp(ref10, 1, 0, distinct(1, 4)))
	r.apply(writeOp(ref10, 2, 4, distinct(5, 4)))
	r.save()
	r.disk.Spoil(fileOf(ref10, 1), 1)
	r.disk.Fail("open " + fileOf(ref10, 2))
	r.legacy.files.Shed()
	if err := r.Convert(t.Context()); !errors.Is(err, ErrDamaged) || r.Format() != packedFormat || r.Scrub().Left == 0 {
		t.Fatalf("Convert = %v, format %d, scrub %+v", err, r.Format(), r.Scrub())
	}
	r.lsn++ // a flatten that cannot open the file stops the store, and is replayed
	clone := []*chunk.View{frozen(3, 1, frozen(1, 2, nil))}
	flatten := chunk.Entry{Epoch: 1, LSN: r.lsn, Op: chunk.Op{Kind: chunk.OpFlatten, Ref: chunk.Ref{Volume: 3}, Off: 4 * chunk.BlockSize, Len: chunk.BlockSize, Views: clone}}
	if err := await(func(done func(error)) error { return appendLent(r.Store, flatten, done) }); !errors.Is(err, ErrStopped) {
		t.Fatalf("flatten = %v", err)
	}
	r.disk.Kill(r.Store)
	r.Store = mustOpen(t, "", r.opts)
	r.expect(head(3), 0, 4, stamped(5, 1))
	r.expect(head(1), 0, 2, distinct(3, 6))
	must(t, r.Repair(ref10, 1, 1, stamped(2, 1)))
	r.flatten(2, frozen(1, 2, nil))
	must(t, r.Convert(t.Context()))
	r.expect(head(2), 0, 0, distinct(1, 8))
	r.expectSound()
	if used := r.packed.Load().data.Usage().Used; used != 8 || len(r.disk.Names(files.Dir)) > 0 {
		t.Errorf("%d blocks are stored, and layer files %v", used, r.disk.Names(files.Dir))
	}
}

// Inspect replays a store in format 7 without changing it, and Verify finds corruption in each file.
func TestVerifyPackedStore(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"", files.SlotFile, indexFile} {
		dir := quickDir(t)
		c := &client{Store: mustOpen(t, dir, small)}
		must(t, c.Convert(t.Context()))
		c.must(t, writeOp(ref10, 1, 0, distinct(1, 3)))
		c.must(t, writeOp(chunk.Ref{Volume: 2}, 1, 0, distinct(1, 3)))
		must(t, c.Checkpoint(t.Context()))
		c.must(t, writeOp(chunk.Ref{Volume: 3}, 1, 0, distinct(1, 2)))
		c.must(t, deletion(chunk.Ref{Volume: 2}))
		c.fail(errors.New("killed"))
		must(t, c.Close())
		if name != "" {
			file, err := c.fs.Open(name)
			must(t, err)
			must(t, errors.Join(file.WriteAt([]byte("rot"), 5), file.Close()))
		}
		i, err := Inspect(dir)
		must(t, err)
		var findings []Finding
		must(t, i.Verify(t.Context(), func(f Finding) { findings = append(findings, f) }, func(uint64) {}))
		if i.Version != packedFormat || i.Used != 5*chunk.BlockSize || len(findings) != min(len(name), 1) {
			t.Errorf("%q: version %d, %d bytes, findings %v", name, i.Version, i.Used, findings)
		}
		must(t, i.Close())
	}
}
