package store

import (
	"errors"
	"fmt"
	"time"

	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// JournalBytes is the space that a journal takes on a device, with the default Options.SegmentBytes.
const JournalBytes = journal.DeviceSegments * defaultSegmentBytes

// JournalStatus describes where a store's journal is.
type JournalStatus struct {
	Dir string // the directory that the journal is assigned to, or "" for the store's drive
	// Needs lists the directories without which the store cannot open. It is empty after a clean stop. During a
	// move, it can have another than Dir.
	Needs []string
	Move  uint64 // number of the latest move
	Lost  bool   // ConfirmJournalLoss has succeeded, and the store has not opened since

	// Only an open store sets the other fields.
	Moving bool
	// Fault is the reason why the journal is on the drive although Dir is not "". It wraps a [JournalError].
	Fault   error
	Waiting time.Duration // for which the journal's current write has been in flight
	// DriveWaiting is the same for a probe of the drive. The store probes only while its journal is on a device.
	DriveWaiting time.Duration
	// Paced is the total time for which the store has held writes to its drive's rate, as far as that rate was healthy.
	// It grows only while the journal is on a device.
	Paced time.Duration
	// JournalSync is the time of a small durable write to the journal, or 0 until it has been measured.
	// [Store.Speed] has that of the drive.
	JournalSync time.Duration
}

// OnDevice reports whether the store depends on a journal device.
func (j JournalStatus) OnDevice() bool { return len(j.Needs) > 0 }

func journalStatusOf(f layout.Format) JournalStatus {
	return JournalStatus{Dir: f.JournalDir(), Needs: f.Needs(), Move: f.LastMove(), Lost: f.JournalLost()}
}

// ReadJournalStatus returns the status that the store in a directory has saved. It changes and locks nothing, and
// does not access the journal.
func ReadJournalStatus(dir vfs.FS) (JournalStatus, error) {
	f, err := layout.ParseFormat(dir)
	return journalStatusOf(f), err
}

// JournalStatus returns the status of the journal. It does not wait for any device.
func (s *Store) JournalStatus() JournalStatus {
	status := journalStatusOf(s.format.Get())
	status.Moving, status.Waiting = s.mover.Moving(), s.journal.Waiting()
	status.JournalSync = s.opts.latency(s.journal)
	status.DriveWaiting = s.speed.Waiting()
	status.Paced = s.buffer.NormalDelays()
	if status.Dir != "" && !status.OnDevice() {
		status.Fault = s.mover.ResumeErr()
	}
	return status
}

// A JournalError is a fault of a journal's directory outside the store, and not of the store's drive.
type JournalError struct {
	Dir  string
	Kind JournalFault
	Err  error // the details
}

// JournalFault is the kind of a [JournalError].
type JournalFault int

const (
	// JournalAbsent means that the directory does not exist, has no journal, or does not respond.
	JournalAbsent = JournalFault(layout.Absent)
	// JournalForeign means that it has the journal of another store, or other files.
	JournalForeign = JournalFault(layout.Foreign)
	// JournalStale means that it has this store's journal, but of another move.
	JournalStale = JournalFault(layout.Stale)
	// JournalUnfit means that the journal does not continue the store's checkpoint, or is corrupt.
	JournalUnfit = JournalFault(layout.Unfit)
	// JournalFailed means that its device has returned an error, or is full.
	JournalFailed = JournalFault(layout.Failed)
)

func (e *JournalError) Error() string {
	verdict := "has failed"
	switch e.Kind {
	case JournalAbsent:
		verdict = "is absent"
	case JournalForeign, JournalStale:
		verdict = "is not the right one"
	case JournalUnfit:
		verdict = "does not fit the store"
	}
	return fmt.Sprintf("the journal in %s %s: %v", e.Dir, verdict, e.Err)
}

// Unwrap returns Err.
func (e *JournalError) Unwrap() error { return e.Err }

// blame returns err as a [JournalError], unless it is nil or has one.
func blame(dir string, kind layout.Fault, err error) error {
	if _, blamed := errors.AsType[*JournalError](err); blamed || err == nil {
		return err
	}
	return &JournalError{Dir: dir, Kind: JournalFault(kind), Err: err}
}
