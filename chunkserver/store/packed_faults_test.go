package store

import (
	"errors"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
)

// expectComplete checks that no index record was given up, and that no block has leaked.
func (r *rig) expectComplete() {
	r.t.Helper()
	if copysets, err := r.Incomplete(); len(copysets) > 0 || err != nil {
		r.t.Errorf("copysets %v are incomplete: %v", copysets, err)
	}
	r.expectSound()
}

// When a device is briefly unreachable, reads fail as they do for a bad sector. That may stop the
// store, but must not cost index records or leak their blocks.
func TestReadOutageLeavesNoTrace(t *testing.T) {
	t.Parallel()
	other := chunk.Ref{Volume: 2}
	for name, op := range map[string]chunk.Op{"write": writeOp(other, 1, 1, stamped(3, 1)), "deletion": deletion(other)} {
		t.Run(name, func(t *testing.T) {
			for reads := 1; reads <= 6; reads++ {
				r := newRig(t)
				r.apply(writeOp(ref10, 1, 0, stamped(1, 1)))
				r.apply(writeOp(other, 1, 0, stamped(2, 1)))
				r.reopen()
				r.disk.FailReads(indexFile, reads)
				if err := errors.Join(r.do(op), r.Checkpoint(t.Context())); err != nil && !errors.Is(err, ErrStopped) {
					t.Errorf("%d reads fail: %v", reads, err)
				}
				r.disk.Kill(r.Store)
				r.Store = mustOpen(t, "", r.opts)
				r.expectComplete()
			}
		})
	}
}

// A flatten that cannot read a layer file during an outage does not record its blocks as missing.
func TestReadOutageDuringConversion(t *testing.T) {
	t.Parallel()
	r := newLegacyRig(t)
	r.apply(writeOp(ref10, 1, 0, stamped(1, 1)))
	r.save()
	r.disk.FailReads(files.Dir, 100)
	if err := r.Convert(t.Context()); err == nil || r.Format() != packedFormat {
		t.Fatalf("Convert = %v, format %d", err, r.Format())
	}
	flatten := chunk.Op{Kind: chunk.OpFlatten, Ref: chunk.Ref{Volume: 2}, Len: chunk.BlockSize, Views: []*chunk.View{frozen(2, 1, frozen(1, 1, nil))}}
	_ = errors.Join(r.do(flatten), r.Checkpoint(t.Context())) // they may stop the store
	r.disk.Kill(r.Store)
	r.Store = mustOpen(t, "", r.opts)
	r.expect(head(2), 0, 0, stamped(1, 1))
}

// A store that has not yet noticed the simulated power failure cannot read its index. It must not
// be able to commit either, although a checkpoint that only deletes needs no other disk operation.
func TestNothingIsCommittedAfterPowerLoss(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.apply(writeOp(ref10, 1, 0, stamped(1, 1)))
	r.reopen()
	r.apply(deletion(ref10))
	r.disk.Kill(r.Store)
	r.Store = mustOpen(t, "", r.opts)
	r.expectComplete()
}

// Which blocks a flatten gives a clone, and in which layer, depends on the whole chunk of the parent.
// A replica that has lost some of those records must not guess: a resync would not find the
// difference.
func TestFlattenOfParentWithLostRecords(t *testing.T) {
	t.Parallel()
	for name, last := range map[string]chunk.Op{
		"another main layer":       writeOp(ref10, 2, mib, stamped(3, 1)),
		"zeros that may hide data": zeroOp(ref10, 2, 0, chunk.PartBlocks),
	} {
		r, peer, clone := newRig(t), newRig(t), chunk.Ref{Volume: 2}
		both := func(op chunk.Op) { r.apply(op); peer.apply(op) }
		both(writeOp(ref10, 1, 1, stamped(1, 3)))
		r.reopen()
		r.disk.Corrupt(indexFile, 0)
		both(writeOp(ref10, 2, 1, stamped(2, 1)))
		both(last)
		both(chunk.Op{Kind: chunk.OpFlatten, Ref: clone, Off: last.Off, Len: chunk.BlockSize, Views: []*chunk.View{frozen(2, 1, frozen(1, 2, nil))}})
		changes, err := r.Changes(0, chunk.Ref{}, 10, r.lsn)
		must(t, err)
		ours, _ := r.Digest(clone)
		theirs, _ := peer.Digest(clone)
		if !slices.Equal(ours, theirs) && !slices.ContainsFunc(changes, func(c chunk.Survey) bool { return c.Ref == clone }) {
			t.Errorf("%s: the clone has layers %v, the peer's %v, and a resync would skip it", name, ours, theirs)
		}
	}
}
