package store

import (
	"errors"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
)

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
	if err := to.install(clone); !errors.Is(err, chunk.ErrNotReady) {
		t.Errorf("Install of a clone without its source = %v", err)
	}
	journaled := to.journal.Written()
	must(t, to.install(from.export(ref10, to.Store)))
	must(t, to.install(clone))
	journaled = to.journal.Written() - journaled
	if journaled > 64<<10 {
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
