package role

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/localsnap/localsnap/chunkserver"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
	"github.com/localsnap/localsnap/cmd/internal/node/journaldev"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// mountGrace is how long a store that can start without its journal device waits for it to be mounted, as at a boot.
	mountGrace = 10 * time.Second
	// journalPoll is the interval at which an absent journal device is looked for.
	journalPoll = 250 * time.Millisecond
	// maxResumePause is the longest pause between attempts to use a journal device that is mounted, but fails.
	maxResumePause = 10 * time.Minute
)

// A journalFault is the reason why a store cannot run with its journal device.
type journalFault struct {
	state  inventory.JournalState
	reason string
}

func faultOf(err *store.JournalError) journalFault {
	fault := journalFault{inventory.JournalRefused, fmt.Sprint(cmp.Or[error](err.Err, err))}
	switch {
	case errors.Is(err.Err, errStalled):
		fault.state = inventory.JournalStalled
	case err.Kind == store.JournalAbsent && !unwritable(err.Err):
		fault.state = inventory.JournalMissing
	case err.Kind == store.JournalAbsent, err.Kind == store.JournalFailed:
		fault.state = inventory.JournalFailed
	}
	return fault
}

// blameJournal records whether the journal device has caused the end of a run. It returns the error for the supervisor.
func (d *drive) blameJournal(err error) error {
	cause, ok := errors.AsType[*store.JournalError](err)
	if !ok {
		d.journalFault.Store(nil)
		return err
	}
	fault := faultOf(cause)
	d.journalFault.Store(&fault)
	const ifLost = "If it is permanently lost, run localsnap drive journal --lost"
	if fault.state == inventory.JournalMissing {
		return missingError(fmt.Sprintf("the journal of %s is missing: %s. Connect its device, and the drive starts by itself. %s", d.dir, fault.reason, ifLost))
	}
	return fmt.Errorf("%w. %s", err, ifLost)
}

// awaitJournal returns a *store.JournalError if a closed store needs a journal that is unavailable. If the store can
// do without, it gives a late device some time, and returns nil.
func (d *drive) awaitJournal(ctx context.Context, status store.JournalStatus) error {
	journals := &d.set.journals
	for _, dir := range status.Needs {
		_, release, err := journals.pin(ctx, dir)
		if err != nil {
			d.recordJournalDevice(ctx, journals.of(dir))
			return cmp.Or[error](ctx.Err(), &store.JournalError{Dir: dir, Kind: store.JournalAbsent, Err: err})
		}
		release()
	}
	device := journals.of(status.Dir)
	if device != "" && !status.OnDevice() && !status.Lost {
		d.awaitMount(ctx, device)
	}
	d.recordJournalDevice(ctx, device)
	return ctx.Err()
}

// awaitMount waits up to mountGrace while a device has an empty mount point. One without a mount point is not expected on
// this machine.
func (d *drive) awaitMount(ctx context.Context, device journaldev.Device) {
	ctx, cancel := context.WithTimeout(ctx, mountGrace)
	defer cancel()
	for pause := time.Duration(0); sleep.For(ctx, pause) == nil; pause = journalPoll {
		if _, err := d.set.journals.probe(ctx, device); !errors.Is(err, journaldev.ErrAbsent) {
			return
		}
		if _, err := os.Lstat(string(device)); err != nil {
			return
		}
	}
}

// recordJournalDevice records the drive's journal device, which is "" if it has none. An absent device retains its description.
func (d *drive) recordJournalDevice(ctx context.Context, device journaldev.Device) {
	seen, present := drives.JournalDevice{Dir: string(device)}, false
	if device != "" {
		at, err := d.set.journals.probe(ctx, device)
		seen.Hardware, seen.Disk, present = at.Hardware, at.Disk(), err == nil
		seen.BlockSize = at.BlockSize
	}
	d.set.note(ctx, d.dir, func(_ *drives.Table, r *drives.Record) {
		if r != nil && (present || r.Journal.Dir != seen.Dir) {
			r.Journal = seen
		}
	})
}

// server returns the drive's chunkserver, or nil unless its store is open.
func (d *drive) server() *chunkserver.Server {
	if server, ok := d.set.node.local.Load(d.template.Listen.String()); ok && d.current().State == inventory.Serving {
		return server.(*chunkserver.Server)
	}
	return nil
}

// resumeJournalDevice moves the journal of a store that has started without its device back there, once the device works.
// It returns when nothing is left to do, or when ctx ends.
func (d *drive) resumeJournalDevice(ctx context.Context) {
	server := d.server()
	if server == nil {
		return
	}
	d.recordJournalDevice(ctx, d.set.journals.of(server.JournalStatus().Dir))
	delays := sleep.Backoff{Min: minRestartPause, Max: maxResumePause}
	for pause := time.Duration(0); sleep.For(ctx, pause) == nil; {
		err := d.set.journals.exclusively(ctx, func() error {
			status := server.JournalStatus() // a command may have moved the journal meanwhile
			if status.Fault == nil {
				return nil
			}
			return d.moveJournal(ctx, server, d.set.journals.of(status.Dir))
		})
		switch {
		case err == nil, ctx.Err() != nil:
			return
		case errors.Is(err, journaldev.ErrAbsent):
			pause = minRestartPause
		default:
			pause = delays.Next()
			d.log.Warn("cannot use the journal device; the drive holds its own journal", "err", err, "retry", pause)
		}
	}
}

// moveJournal moves the journal of the open store to a device or, if that is "", to the drive. The store serves
// throughout, so no copyset loses a member. The caller must be in [journalDevices.exclusively].
func (d *drive) moveJournal(ctx context.Context, server *chunkserver.Server, to journaldev.Device) error {
	r := d.set.records().At(d.dir)
	if r == nil {
		return errors.New("the drive was removed")
	}
	var dir string
	var keepFree int64
	if to != "" {
		at, err := d.set.journals.probe(ctx, to)
		if err != nil {
			return err
		}
		if _, keepFree, err = journaldev.Space(string(to), at.System); err != nil {
			return err
		}
		if err := to.Create(r.Store); err != nil {
			return err
		}
		dir = to.Journal(r.Store)
		if recorded := server.JournalStatus().Dir; d.set.journals.of(recorded) == to {
			dir = recorded // the same directory, which had another path on another machine
		}
	}
	err := server.MoveJournal(ctx, dir, keepFree)
	// A move that fails or is canceled may have taken effect.
	d.recordJournalDevice(context.WithoutCancel(ctx), d.set.journals.of(server.JournalStatus().Dir))
	return err
}

// journalDisk implements chunkserver.Config.JournalDevice.
func (d *drive) journalDisk() string {
	server, r := d.server(), d.set.records().At(d.dir)
	if server == nil || r == nil || !server.JournalStatus().OnDevice() {
		return ""
	}
	return cmp.Or(r.Journal.Disk, r.Journal.Dir)
}

// reportJournal describes the drive's journal device without touching it. It returns nil if the drive has none.
func (d *drive) reportJournal(recorded drives.JournalDevice) *inventory.Journal {
	if recorded.Dir == "" {
		return nil
	}
	report := &inventory.Journal{Dir: recorded.Dir, Hardware: recorded.Hardware, BlockSize: recorded.BlockSize, State: inventory.JournalOK}
	if fault := d.journalFault.Load(); fault != nil {
		report.State, report.Error = fault.state, fault.reason
	}
	server := d.server()
	if server == nil {
		return report
	}
	status := server.JournalStatus()
	if cause, ok := errors.AsType[*store.JournalError](status.Fault); ok {
		report.State, report.Error = inventory.JournalUnused, faultOf(cause).reason
	} else if status.OnDevice() && status.Waiting > journalStall {
		report.State, report.Error = inventory.JournalStalled, errStalled.Error()
	}
	return report
}
