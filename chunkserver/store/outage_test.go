package store

import (
	"errors"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
)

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
				r.disk.FailReads(layout.IndexFile, reads)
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
