// Package blockdevice measures, flushes and discards a block device of any driver, and finds the devices on top of it.
package blockdevice

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

var (
	// ErrMissing means that a disk has no device. Test for it, not for fs.ErrNotExist, which also
	// matches a missing socket or certificate.
	ErrMissing = fmt.Errorf("%w", fs.ErrNotExist)
	// ErrEnded means that the device is disconnected but still mounted or open.
	ErrEnded = errors.New("was disconnected while in use: detach it")
)

// Sysfs has a directory for each block device.
const Sysfs = "/sys/block"

// ReadAheadKiB keeps a sequential reader's next request in flight. It also sets how much a page fault
// reads, so more would slow down random access to mapped files.
const ReadAheadKiB = 1024

// The supported logical sector sizes.
const (
	SmallSector = 512
	LargeSector = 4096
)

// SectorSize returns the logical sector size of a device.
func SectorSize(device string) (int, error) {
	text, err := os.ReadFile(filepath.Join(Sysfs, filepath.Base(device), "queue/logical_block_size"))
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(strings.TrimSpace(string(text)))
}

// Size returns the size of a device in bytes.
func Size(device string) (uint64, error) {
	f, err := os.Open(device)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	size, err := f.Seek(0, io.SeekEnd)
	return uint64(size), err
}

// Sync flushes a device.
func Sync(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// discardStep is the number of bytes that one uninterruptible BLKDISCARD covers.
const discardStep = 4 << 30

// Discard discards a whole device. It needs no blkdiscard, which systems such as Talos lack.
func Discard(ctx context.Context, device string) error {
	size, err := Size(device)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(device, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	for at := uint64(0); at < size; at += discardStep {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		extent := [2]uint64{at, min(discardStep, size-at)}
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), unix.BLKDISCARD, uintptr(unsafe.Pointer(&extent)))
		if errno != 0 {
			return &fs.PathError{Op: "discard", Path: device, Err: errno}
		}
	}
	return nil
}
