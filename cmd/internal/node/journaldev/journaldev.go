// Package journaldev defines the layout of a journal device: a fast device or directory that holds the journals of a
// node's drives.
//
//	DATA/journal-ID/                  its mount point
//	DATA/journal-ID/journal-device    a marker with the ID, which an empty mount point lacks
//	DATA/journal-ID/STORE/            the journal of the store with that UUID
//
// A store records the path of its journal, and decides whether the journal there is the one that it needs. The ID stays
// with the device, so the store finds its journal after a reinstall or in another machine, without the node's records.
package journaldev

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/internal/durable"
)

// Marker is the name of the file that identifies a journal device.
const Marker = "journal-device"

// ErrAbsent means that no journal device is mounted at a mount point.
var ErrAbsent = errors.New("nothing is mounted")

// Device is the mount point of a journal device. Its methods block if the device hangs.
type Device string

// At returns the device with an ID of eight hexadecimal digits in a node's data directory.
func At(dataDir, id string) Device { return Device(filepath.Join(dataDir, prefix+id)) }

const prefix = "journal-"

var mountPointName = regexp.MustCompile("^" + prefix + "[0-9a-f]{8}$")

// IsMountPoint reports whether a name in a node's data directory is reserved for a journal device.
func IsMountPoint(name string) bool { return mountPointName.MatchString(name) }

// Of returns the device in a node's data directory for the path of a journal that a store has recorded.
func Of(dataDir, journal string) Device {
	return Device(filepath.Join(dataDir, filepath.Base(filepath.Dir(journal))))
}

// ID returns the ID in the marker of the journal device in dir, or "" if it has no valid one.
func ID(dir string) string {
	text, _ := os.ReadFile(filepath.Join(dir, Marker))
	name := strings.TrimSpace(string(text))
	if !IsMountPoint(name) {
		return ""
	}
	return strings.TrimPrefix(name, prefix)
}

// Journal returns the directory of a store's journal.
func (d Device) Journal(store string) string { return filepath.Join(string(d), store) }

// Mark makes the file system at d a journal device.
func (d Device) Mark() error {
	return durable.WriteFile(filepath.Join(string(d), Marker), []byte(filepath.Base(string(d))+"\n"))
}

// Unmark undoes Mark.
func (d Device) Unmark() error { return d.remove(Marker) }

// Probe returns nil if the device is mounted and completes a write. It rewrites the marker in place, and so changes
// nothing and needs no free space. It may fail with [ErrAbsent].
func (d Device) Probe() error {
	f, err := os.OpenFile(filepath.Join(string(d), Marker), os.O_RDWR|unix.O_DSYNC, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return d.absent()
	}
	if err != nil {
		return err
	}
	defer f.Close()
	first := make([]byte, 1)
	n, err := f.ReadAt(first, 0)
	if err != nil && err != io.EOF {
		return err
	}
	if _, err := f.WriteAt(first[:n], 0); err != nil && !errors.Is(err, unix.ENOSPC) { // btrfs never writes in place
		return err
	}
	return nil
}

func (d Device) absent() error { return fmt.Errorf("%w at %s", ErrAbsent, d) }

// Stores returns the UUIDs of the stores that have a journal on the device. It may fail with [ErrAbsent].
func (d Device) Stores() ([]string, error) {
	names, err := vfs.Dir(string(d)).List(".")
	if err != nil {
		return nil, err
	}
	if !slices.Contains(names, Marker) {
		return nil, d.absent()
	}
	return slices.DeleteFunc(names, func(name string) bool { return uuid.Validate(name) != nil }), nil
}

// Create creates the directory of a store's journal, unless it exists. It creates nothing in an empty mount point.
func (d Device) Create(store string) error {
	root, err := os.OpenRoot(string(d)) // stays on the device if that is unmounted meanwhile
	if err != nil {
		return err
	}
	defer root.Close()
	if _, err := root.Stat(Marker); errors.Is(err, fs.ErrNotExist) {
		return d.absent()
	} else if err != nil {
		return err
	}
	if err := root.Mkdir(store, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return vfs.Dir(string(d)).SyncDir(".")
}

// Erase deletes the journal of a store.
func (d Device) Erase(store string) error {
	if err := uuid.Validate(store); err != nil {
		return fmt.Errorf("erase the journal of store %q: %w", store, err)
	}
	return d.remove(store)
}

func (d Device) remove(name string) error {
	return errors.Join(os.RemoveAll(filepath.Join(string(d), name)), vfs.Dir(string(d)).SyncDir("."))
}

// Space returns the bytes that new journals may take on the file system of dir, and those that they must leave to other
// programs. system means that it is the system's own file system, of which a fifth stays free.
func Space(dir string, system bool) (available, keepFree int64, err error) {
	const share = 5
	var stat unix.Statfs_t
	if err := unix.Statfs(dir, &stat); err != nil {
		return 0, 0, &fs.PathError{Op: "statfs", Path: dir, Err: err}
	}
	if system {
		keepFree = int64(stat.Blocks) * int64(stat.Bsize) / share
	}
	return max(0, int64(stat.Bavail)*int64(stat.Bsize)-keepFree), keepFree, nil
}
