package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
)

// DamageError means that a file of the member is corrupt or lost, or that its disk fails or hangs.
// The member cannot repair that by itself. A full disk is not such an error.
type DamageError struct {
	Path string // the file or directory
	Err  error  // the fault; its text names the file
}

func (e *DamageError) Error() string {
	if e.stalled() {
		return e.Err.Error() + "; wait first, because the server returns by itself when its disk responds; if the disk never does, run localsnap doctor"
	}
	return e.Err.Error() + "; " + logDamaged
}

func (e *DamageError) stalled() bool { return errors.As(e.Err, new(inventory.StallError)) }
func (e *DamageError) Unwrap() error { return e.Err }

// logDamaged is the advice of a DamageError.
const logDamaged = "preserve this directory, run localsnap cluster remove-dead, and rejoin this server with an empty directory"

// diskFaults are the errors with which a disk or a file system reports that it has failed. ext4 and XFS
// return EBADMSG and EUCLEAN for corrupt metadata, and ENODATA stands for a bad sector.
var diskFaults = []error{chunk.ErrDamaged, unix.EIO, unix.EBADMSG, unix.EUCLEAN, unix.ENODATA}

func isDiskFault(err error) bool {
	return slices.ContainsFunc(diskFaults, func(fault error) bool { return errors.Is(err, fault) })
}

// fileError adds the next step to an error of the member's files. path is the file to name, unless
// the error names one.
func fileError(path string, err error) error {
	if failed, ok := errors.AsType[*fs.PathError](err); ok {
		path = failed.Path
	}

	switch {
	case errors.As(err, new(*DamageError)):
		return err
	case isDiskFault(err), errors.Is(err, unix.EROFS): // a file system turns read-only after a failed write
		return &DamageError{Path: path, Err: err}
	case errors.Is(err, unix.ENOSPC):
		return fmt.Errorf("%w; free some disk space and restart this server", err)
	}
	return err
}

// A corruptState is the failure of a member whose state in memory is corrupt. It counts as ErrRestart,
// because the next start rebuilds the state.
type corruptState struct{ cause error }

func (e corruptState) Error() string {
	return fmt.Sprintf("%v; the server must restart to rebuild its state from its snapshot and its log", e.cause)
}

func (e corruptState) Unwrap() []error { return []error{e.cause, ErrRestart} }

// checkState returns the error of an access to the state, and stops the member if it is corruption. It leaves the
// failure of an entry to [machine.stopAt], which has more to do first.
func (g *guard) checkState(err error) error {
	if errors.Is(err, chunk.ErrDamaged) && !errors.As(err, new(*fsm.EntryError)) {
		g.fail(corruptState{err})
	}
	return err
}

// forCaller hides chunk.ErrDamaged from the caller of a request. A gateway would take it for damage to a
// volume's data, and would fail instead of asking the next leader.
func forCaller(err error) error {
	if errors.Is(err, chunk.ErrDamaged) {
		return errors.New(err.Error())
	}
	return err
}
