package overlay

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

const (
	// fileSize is how much of the disk one sparse file holds. ext4 allows no file of 16 TiB.
	fileSize = 1 << 40
	// roomStep is how many bytes the overlay writes between two checks of the drive's free space.
	roomStep = 32 << 20
	// minSpace is the least free space with which an overlay should begin. With less, even a mount may fill the drive.
	minSpace = 8 << 20
)

// A Drive provides the files of an overlay. It may also hold data that it can delete to free space.
type Drive interface {
	// CreateTemp returns an empty file without a name.
	CreateTemp() (*os.File, error)
	// MakeRoom frees space if the drive would run short after further bytes.
	MakeRoom(bytes int64) (freed bool)
	// Evict frees about that many bytes, if it can.
	Evict(bytes int64) (freed bool)
}

// CheckDrive returns an error unless a drive, and this process's limits, allow the sparse files of an overlay, and the
// drive has space for its first writes.
func CheckDrive(drive Drive) error {
	file, err := drive.CreateTemp()
	if err != nil {
		return err
	}
	defer file.Close()

	if err := file.Truncate(fileSize); err != nil {
		return fmt.Errorf("its file system or ulimit -f allows no sparse file of 1 TiB: %w", &DriveError{err})
	}

	// An allocation also meets quotas, which the free space does not show. Not all file systems support one.
	failure := withSpace(drive, func() error { return unix.Fallocate(int(file.Fd()), 0, 0, minSpace) })
	if full, ok := errors.AsType[*DriveError](failure); ok && full.IsFull() {
		return fmt.Errorf("its drive has less than %d MiB free: %w", minSpace>>20, full)
	}
	return nil
}

// A DriveError means that the local drive has failed to store or to return a change.
type DriveError struct{ Cause error }

func (e *DriveError) Error() string {
	if failed, ok := errors.AsType[*fs.PathError](e.Cause); ok { // the file has no name to show
		return failed.Op + ": " + failed.Err.Error()
	}
	return e.Cause.Error()
}

// IsFull reports whether the drive had no space.
func (e *DriveError) IsFull() bool {
	return errors.Is(e.Cause, unix.ENOSPC) || errors.Is(e.Cause, unix.EDQUOT)
}

// files hold each written block at its offset on the disk.
type files struct {
	drive     Drive
	open      map[int64]*os.File // by offset/fileSize
	unchecked int64              // the bytes written since the last check of the free space
}

// newFiles creates the first file at once, because a user may delete the drive's directory later.
func newFiles(drive Drive) (files, error) {
	f := files{drive: drive, open: make(map[int64]*os.File)}
	err := withSpace(drive, func() error { return f.ensure(0) })
	return f, err
}

func (f *files) ensure(number int64) (err error) {
	if f.open[number] == nil {
		f.open[number], err = f.drive.CreateTemp()
	}
	return err
}

// withSpace repeats a step while the drive is full and can free some space.
func withSpace(drive Drive, step func() error) error {
	// An eviction that frees nothing earns one more attempt, because another process may just have freed the rest.
	for mayRetry := true; ; mayRetry = drive.Evict(roomStep) {
		err := step()
		if err == nil {
			return nil
		}
		if failure := (&DriveError{err}); !failure.IsFull() || !mayRetry {
			return failure
		}
	}
}

func (f *files) writeAt(p []byte, off int64) error {
	f.unchecked += int64(len(p))
	if f.unchecked >= roomStep {
		f.drive.MakeRoom(roomStep)
		f.unchecked = 0
	}

	return withSpace(f.drive, func() error {
		for s := range (span{off, off + int64(len(p))}).split(fileSize) {
			if err := f.ensure(s.start / fileSize); err != nil {
				return err
			}
			if _, err := f.open[s.start/fileSize].WriteAt(p[s.start-off:s.end-off], s.start%fileSize); err != nil {
				return err
			}
		}
		return nil
	})
}

func (f *files) readAt(p []byte, off int64) error {
	for s := range (span{off, off + int64(len(p))}).split(fileSize) {
		if _, err := f.open[s.start/fileSize].ReadAt(p[s.start-off:s.end-off], s.start%fileSize); err != nil {
			return &DriveError{err}
		}
	}
	return nil
}

// punch frees written blocks. A failure costs only space, because the index decides what a block holds.
func (f *files) punch(written span) {
	for s := range written.split(fileSize) {
		fd := int(f.open[s.start/fileSize].Fd())
		_ = unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, s.start%fileSize, s.length())
	}
}

func (f *files) close() {
	for _, file := range f.open {
		file.Close()
	}
}
