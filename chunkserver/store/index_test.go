package store

import (
	"errors"
	"math"
	"slices"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

// dropKey deletes a key from the database, as corruption might.
func dropKey(t *testing.T, s *Store, bucket string, key []byte) {
	t.Helper()
	must(t, s.meta.KV().Update(func(tx *bbolt.Tx) error { return tx.Bucket([]byte(bucket)).Delete(key) }))
}

// changeCounts saves reference counts that the index does not justify.
func changeCounts(t *testing.T, s *Store, changes *blockspace.Changes) {
	t.Helper()
	data, update := s.data, &blockspace.Update{Changes: changes}
	must(t, s.meta.KV().Update(func(tx *bbolt.Tx) error { return data.Save(tx, update) }))
	data.Saved(update)
}

// A corrupt index page costs its own parts until a resync. It exposes no older data, frees nothing
// and does not stop the store.
func TestCorruptIndexPage(t *testing.T) {
	t.Parallel()
	for name, corrupt := range map[string]func(d *vfstest.Disk, page int64){
		"flipped bit": func(d *vfstest.Disk, page int64) { d.Corrupt(layout.IndexFile, page*chunk.BlockSize+9) },
		"bad sector":  func(d *vfstest.Disk, page int64) { d.Spoil(layout.IndexFile, page) },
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
			if used := r.data.Usage().Used; used != 9 {
				t.Errorf("%d blocks are counted, want 7 and the 2 of the lost record", used)
			}
			must(t, r.Reclaim(t.Context()))
			if used := r.data.Usage().Used; used != 7 {
				t.Errorf("%d blocks are counted after Reclaim, want 7", used)
			}
			r.expectSound()
		})
	}
}

// A purge keeps the blocks that only a lost entry hides. Other replicas free them, so a resync must
// compare the intact entries of that part too.
func TestSurveyListsEntriesBesideLostOnes(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.apply(writeOp(ref10, 2, 0, stamped(1, 1)))
	r.reopen()
	r.disk.Spoil(layout.IndexFile, 0)
	r.apply(writeOp(ref10, 1, 0, stamped(2, 2)))
	r.apply(writeOp(ref10, 1, mib, stamped(4, 1)))
	r.apply(chunk.Op{Kind: chunk.OpPurge, Ref: ref10, Views: []*chunk.View{frozen(1, 2, nil)}, UpTo: 2})
	for trusted, want := range map[chunk.LSN][]uint64{
		r.lsn:          {1, 1},
		math.MaxUint64: {0, 1}, // only the lost entry
	} {
		surveys, err := r.SurveyChunks([]chunk.Ref{ref10}, trusted)
		must(t, err)
		var fresh []uint64
		for _, l := range surveys[0].Layers {
			fresh = append(fresh, l.Fresh)
		}
		if !slices.Equal(fresh, want) {
			t.Errorf("fresh parts of the layers after LSN %d = %x, want %x", trusted, fresh, want)
		}
	}
}

// The loss of a chunk's key does not make a clone read from its parent.
func TestLostDirectoryIsDetected(t *testing.T) {
	t.Parallel()
	r, clone := newRig(t), chunk.Ref{Volume: 2}
	r.apply(writeOp(ref10, 1, 0, stamped(1, 1)))
	r.apply(writeOp(clone, 1, 0, stamped(2, 1)))
	r.save()
	must(t, r.index.RestoreWitnesses(nil)) // or Open would already notice it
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
	if err := miscounted(r.Store); !errors.Is(err, ErrDamaged) {
		t.Errorf("audit = %v", err)
	}
	var findings []Finding
	must(t, r.check(t.Context(), func(f Finding) { findings = append(findings, f) }, unpaced))
	if len(findings) != 1 {
		t.Errorf("the scrub found %v", findings)
	}
	r.reopen()
	r.disk.Leave(1 << 20) // holes are filled first
	r.apply(writeOp(ref10, 2, mib, distinct(100, 8)))
	r.save()
	r.expect(head(1), 0, 0, distinct(1, chunk.PartBlocks))
}
