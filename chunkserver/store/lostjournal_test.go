package store

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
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

// crashAfterCommit crashes once the last transaction has ended. The simulated disk sees that only at its next operation.
func (r *deviceRig) crashAfterCommit() {
	r.t.Helper()
	must(r.t, r.disks[""].SyncDir(journal.Dir))
	r.crash(seeded(r.t))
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

	r.crashAfterCommit()
	r.Store = mustOpen(t, "", r.opts)
	expect("after a crash", r.Copysets())
	if r.LossIncomplete() {
		t.Error("the store has forgotten that the loss is complete")
	}
	if _, err := r.CompleteLoss(t.Context(), epochs); !errors.Is(err, chunk.ErrInvalid) {
		t.Errorf("a second completion, which would give resynced replicas a gap, returns %v", err)
	}
}

// Each step of the recovery from a rollback outlasts a crash.
func TestRollbackOutlastsCrashes(t *testing.T) {
	r := newDeviceRig(t, "")
	r.write(5)
	must(t, r.RecordRollback())

	for range 2 {
		r.crashAfterCommit()
		r.openAfterLoss(r.lsn)
		if !r.LossIncomplete() || !slices.Equal(r.Unscrubbed(), []chunk.CopysetID{0}) {
			t.Fatalf("the loss is incomplete: %t; copysets %v await their scrub", r.LossIncomplete(), r.Unscrubbed())
		}
	}
}

// Without its database a store cannot judge its journal, and must not create an empty database either.
func TestMissingDatabaseJustifiesNoLoss(t *testing.T) {
	dir := quickDir(t)
	s := mustOpen(t, dir, small)
	must(t, s.MoveJournal(t.Context(), quickDir(t), 0))
	s.fail(unix.EIO) // so that the journal stays on its device
	s.Close()
	database := filepath.Join(dir, layout.IndexDBFile)
	must(t, os.Remove(database))

	if err := ConfirmJournalLoss(dir, small); !errors.Is(err, ErrDamaged) {
		t.Errorf("the confirmation returns %v", err)
	}
	if _, err := os.Stat(database); err == nil {
		t.Error("the confirmation has created a database")
	}
}

// The lost writes may have overwritten blocks whose old content no other replica has. So only the resync can replace
// them, and the periodic scrub must not report them before.
func TestScrubSkipsReplicaThatAwaitsResync(t *testing.T) {
	r := newLossRig(t)
	r.corrupt(t, r.disks[""], ref10, 1, 1)

	r.scrubber.BeginPass()
	must(t, r.scrub(t.Context()))
	if at := r.Scrub(); at.Blocks > 0 || at.Left > 0 {
		t.Errorf("the scrub has read the replica: %+v", at)
	}
}
