package store

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// newLossRig returns a store that has just opened after the loss of its journal. Its checkpoint has five entries.
func newLossRig(t *testing.T) *deviceRig {
	t.Helper()
	r := newDeviceRig(t, ssd)
	r.write(5)
	must(t, r.Checkpoint(t.Context()))
	r.crash(seeded(t))
	r.absent.Store(true)
	must(t, ConfirmJournalLoss("", r.opts))
	r.openAfterLoss(r.lsn)
	return r
}

// A journal may be intact although this process lacks the permission or the resources to open it.
func TestFaultOfProcessJustifiesNoLoss(t *testing.T) {
	r := newDeviceRig(t, ssd)
	r.write(5)
	r.crash(seeded(t))

	for _, fault := range []error{unix.EACCES, unix.ENOMEM, unix.EMFILE, unix.ENFILE} {
		opts := r.opts
		opts.PinJournal = func(string) (vfs.FS, func() error, error) { return nil, nil, fault }
		if err := ConfirmJournalLoss("", opts); !errors.Is(err, fault) || r.saved().Lost {
			t.Fatalf("after %q, the confirmation returns %v and saves %+v", fault, err, r.saved())
		}
	}
	r.open()
}

// The lost journal may have had promises. Without them, the replica would accept the writes of a deposed primary.
func TestLostPromisesAreRenewed(t *testing.T) {
	r := newLossRig(t)
	epochs := map[chunk.CopysetID]chunk.Epoch{0: 7, 3: 9} // the checkpoint does not know copyset 3
	expect := func(when string, states []chunk.CopysetState) {
		t.Helper()
		if len(states) != len(epochs) {
			t.Fatalf("%s: copysets %+v", when, states)
		}
		for _, state := range states {
			if state.Promised != epochs[state.Copyset] || !chunk.HasGap(state.Tokens) {
				t.Errorf("%s: %+v, want a gap and the promise of epoch %d", when, state, epochs[state.Copyset])
			}
		}
	}

	states, err := r.CompleteLoss(t.Context(), epochs)
	must(t, err)
	expect("at once", states)

	r.crash(seeded(t))
	r.Store = mustOpen(t, "", r.opts)
	expect("after a crash", r.Copysets())
	if r.LossIncomplete() {
		t.Error("the store has forgotten that the loss is complete")
	}
}
