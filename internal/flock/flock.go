// Package flock locks files and directories. No function waits in the kernel, where it could not be canceled.
package flock

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// Try takes an exclusive lock on f. The error is unix.EWOULDBLOCK if another open file has a lock.
func Try(f *os.File) error { return unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB) }

// TryShared takes a shared lock on f. The error is unix.EWOULDBLOCK if another open file has an exclusive lock.
func TryShared(f *os.File) error { return unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB) }

// Unlock releases the lock of f. Closing f does not suffice: a child that another goroutine is starting
// shares the lock until it has executed its program, so the next Try could fail.
func Unlock(f *os.File) error { return unix.Flock(int(f.Fd()), unix.LOCK_UN) }

// Close unlocks and closes f.
func Close(f *os.File) error { return errors.Join(Unlock(f), f.Close()) }
