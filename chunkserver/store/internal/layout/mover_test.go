package layout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

const ssd, otherSSD = "/ssd", "/other"

type blamed struct {
	error
	kind Fault
}

func (b blamed) Unwrap() error { return b.error }

func blame(_ string, kind Fault, err error) error {
	if _, ok := errors.AsType[blamed](err); ok || err == nil {
		return err
	}
	return blamed{err, kind}
}

func faultOf(err error) Fault {
	b, _ := errors.AsType[blamed](err)
	return b.kind
}

// A rig is a mover with a model of its store and its journal.
type rig struct {
	t      *testing.T
	disks  map[string]*vfstest.Disk // by directory; the drive has ""
	format *SavedFormat
	mover  *Mover

	onDevice bool
	segment  uint64
	stopped  error
	failing  string   // the step that returns an error
	steps    []string // each with the directories that the format file needed at that time
	onLock   func()   // runs before a device is locked
}

// newRig returns a rig whose journal is in dir.
func newRig(t *testing.T, dir string) *rig {
	r := &rig{t: t, disks: map[string]*vfstest.Disk{"": vfstest.NewDisk(), ssd: vfstest.NewDisk(), otherSSD: vfstest.NewDisk()}, onLock: func() {}}
	must(t, example.Write(r.disks[""]))
	r.open()
	must(t, r.mover.Move(t.Context(), dir, 0))
	r.steps = nil
	return r
}

// open starts a mover from the files, in place of the previous one.
func (r *rig) open() {
	r.t.Helper()
	if r.mover != nil {
		must(r.t, r.mover.Close())
	}
	f, opener := r.saved(), Opener{Pin: r.pin, Blame: blame}
	ds, err := opener.Open(f)
	must(r.t, err)

	r.onDevice, r.stopped, r.failing = ds.Route(f).New != nil, nil, ""
	r.format = NewSavedFormat(r.disks[""], f, r.failOn)
	r.mover = NewMover(r.format, ds, Env{
		Journal: r, Opener: opener, Log: slog.New(slog.DiscardHandler), Closed: chunk.ErrStopped, FailOn: r.failOn,
		Err:        func() error { return r.stopped },
		Checkpoint: func(context.Context) error { return r.failOn(r.step("checkpoint")) },
		KeepTails:  func(uint64) error { return r.failOn(r.step("tails")) },
		Switched:   func() { _ = r.step("switched") },
	})
	must(r.t, r.mover.Resume())
}

func (r *rig) saved() Format {
	f, err := ParseFormat(r.disks[""])
	must(r.t, err)
	return f
}

type hookedFS struct {
	vfs.FS
	onLock func()
}

func (h hookedFS) Lock(name string) (func() error, error) {
	h.onLock()
	return h.FS.Lock(name)
}

func (r *rig) pin(dir string) (vfs.FS, func() error, error) {
	return hookedFS{r.disks[dir], r.onLock}, func() error { return nil }, nil
}

func (r *rig) failOn(err error) error {
	r.stopped = cmp.Or(r.stopped, err)
	return err
}

func (r *rig) step(name string) error {
	r.steps = append(r.steps, fmt.Sprint(name, r.saved().Needs()))
	if name == r.failing {
		return vfstest.ErrFault
	}
	return nil
}

func (r *rig) BeginMove(_ context.Context, device vfs.FS, _ int64, record func(uint64) error) error {
	if err := r.step("prepare"); err != nil {
		return err
	}
	r.onDevice = device != nil
	r.segment++
	return record(r.segment)
}

func (r *rig) Advance() error                       { return r.step("advance") }
func (r *rig) EndMove() error                       { return r.step("end") }
func (r *rig) ReserveOnDrive(context.Context) error { return r.step("reserve") }
func (r *rig) OnDevice() bool                       { return r.onDevice }
func (r *rig) Last() uint64                         { return r.segment }

// expectAt checks that the journal is in dir, and that no other device has files.
func (r *rig) expectAt(dir string) {
	r.t.Helper()
	if f := r.saved(); f.JournalDir() != dir || strings.Join(f.Needs(), ",") != dir || f.journal.leftover != "" {
		r.t.Errorf("placement %+v, want the journal in %q", f.journal, dir)
	}
	for _, other := range []string{ssd, otherSSD} {
		if names := r.disks[other].Names("."); other != dir && len(names) > 0 {
			r.t.Errorf("%s still has %q", other, names)
		}
	}
}

// The store needs the target before that has a record, and the source until a checkpoint has freed it.
func TestOrderOfSteps(t *testing.T) {
	r := newRig(t, ssd)
	must(t, r.mover.Move(t.Context(), otherSSD+"/", 0))

	const both = "[/other /ssd]"
	want := []string{"prepare[/ssd]", "switched" + both, "advance" + both, "tails" + both, "checkpoint" + both, "end" + both, "reserve[/other]"}
	if !slices.Equal(r.steps, want) {
		t.Errorf("steps %q, want %q", r.steps, want)
	}
	r.expectAt(otherSSD)
}

// A failed preparation leaves the journal where it is. A later failure stops the store, whose restart ends the move.
func TestFailedStep(t *testing.T) {
	for step, want := range map[string]string{"prepare": ssd, "advance": otherSSD, "tails": otherSSD, "checkpoint": otherSSD, "end": otherSSD} {
		t.Run(step, func(t *testing.T) {
			r := newRig(t, ssd)
			r.failing = step
			if err := r.mover.Move(t.Context(), otherSSD, 0); err == nil || (r.stopped == nil) != (want == ssd) {
				t.Errorf("the move returns %v, and stops the store with %v", err, r.stopped)
			}
			r.open()
			r.expectAt(want)
		})
	}
}

func TestLeaveAndResume(t *testing.T) {
	r := newRig(t, ssd)
	stop := func() {
		t.Helper()
		must(t, errors.Join(r.mover.Leave(), r.mover.EndLeave()))
		if err := r.mover.Move(t.Context(), ssd, 0); !errors.Is(err, chunk.ErrStopped) || len(r.saved().Needs()) > 0 {
			t.Errorf("after a stop, a move returns %v, and the store needs %q", err, r.saved().Needs())
		}
	}
	stop()
	r.open()
	r.expectAt(ssd)

	stop()
	r.disks[ssd] = vfstest.NewDisk() // the mount point of an absent device
	r.open()
	if err := r.mover.ResumeErr(); faultOf(err) != Absent || r.onDevice {
		t.Errorf("resumed in an empty directory: %v", err)
	}
}

// Another store can claim an empty directory between its first check and its lock.
func TestTargetIsCheckedUnderItsLock(t *testing.T) {
	r := newRig(t, "")
	r.onLock = func() { must(t, (&device{fs: r.disks[ssd]}).writeOwner(uuid.UUID{9}, 1)) }
	if err := r.mover.Move(t.Context(), ssd, 0); faultOf(err) != Foreign {
		t.Errorf("the move to another store's directory returns %v", err)
	}
}

// Likewise, the journal that the store wants to reuse can vanish.
func TestOwnerIsReadAgainUnderTheLock(t *testing.T) {
	r := newRig(t, ssd)
	must(t, errors.Join(r.mover.Leave(), r.mover.EndLeave()))
	r.onLock = func() { must(t, r.disks[ssd].Remove(ownerFile)) }
	r.open()
	if err := r.mover.ResumeErr(); faultOf(err) != Absent {
		t.Errorf("resumed in a directory without an owner: %v", err)
	}
}

func TestDeviceLoad(t *testing.T) {
	r := newRig(t, ssd)
	r.mover.Cover(0) // a checkpoint that began before the move
	for backlog := range deviceBacklog + 1 {
		if due, full := r.mover.DeviceLoad(); due != (backlog >= deviceBacklog/2) || full != (backlog == deviceBacklog) {
			t.Errorf("with %d segments, a checkpoint is due: %t, and the device is full: %t", backlog, due, full)
		}
		r.segment++
	}
}
