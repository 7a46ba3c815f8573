package disk

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/internal/durable"
	"github.com/localsnap/localsnap/internal/flock"
)

// Each disk has a directory, named by a hash because disk names can be longer than file names.
// A process flocks the directory to change the disk. The file disk.json in it holds the Disk.

const (
	recordFile = "disk.json"
	// localRecordFile replaces recordFile for a disk that writes locally, so that version 0.10.0 does not see that disk.
	// It would miss the disk's nbdfuse, and remove the disk as an orphan.
	localRecordFile = "local-disk.json"
)

// A record is a disk's locked directory and its content.
type record struct {
	dir  *os.File
	disk Disk // has no ID if disk.json does not exist yet

	// blank is set while the volume is marked Formatting and known to be empty, but for a complete LUKS header.
	blank bool

	unflushed bool // detach has found that the device was disconnected before its flush
}

func (m *Machine) dirOf(name string) string {
	sum := sha256.Sum256([]byte(name))
	dir := m.Dir
	if dir == "" {
		dir = DefaultDir
	}
	return filepath.Join(dir, hex.EncodeToString(sum[:16]))
}

// open locks a disk's record, waiting for other processes. If there is no record, it creates one
// or, unless create is set, returns ErrNotAttached.
func (m *Machine) open(ctx context.Context, name string, create bool) (*record, error) {
	path := m.dirOf(name)
	ctx, cancel := context.WithTimeout(ctx, m.timeout())
	defer cancel()
	for {
		if create {
			if err := durable.MkdirAll(path, 0o700); err != nil {
				return nil, err
			}
		}
		dir, err := flock.OpenDir(ctx, path)
		if errors.Is(err, fs.ErrNotExist) {
			if create {
				continue // a concurrent detach removed it
			}
			return nil, fmt.Errorf("%s %w", name, ErrNotAttached)
		}
		if err != nil {
			return nil, err
		}
		r := &record{dir: dir}
		r.disk, err = m.read(name)
		if errors.Is(err, ErrNotAttached) && create {
			err = nil
		}
		if err != nil {
			r.close()
			return nil, err
		}
		return r, nil
	}
}

// openConnected locks the record of a disk that has a device.
func (m *Machine) openConnected(ctx context.Context, name string) (*record, error) {
	r, err := m.open(ctx, name, false)
	if err != nil {
		return nil, err
	}
	if err := r.find(); err != nil {
		r.close()
		return nil, err
	}
	return r, nil
}

// close unlocks the record.
func (r *record) close() { r.dir.Close() }

// write stores the record atomically and fsyncs it.
func (r *record) write() error {
	text, err := json.MarshalIndent(storedDisk{r.disk, originOf(r.dir.Name())}, "", "  ")
	if err != nil {
		return err
	}

	file := recordFile
	if r.disk.writesLocally() {
		file = localRecordFile
	}
	return durable.WriteFile(filepath.Join(r.dir.Name(), file), append(text, '\n'))
}

// remove deletes the record. It does not fsync: a record that reappears after a power failure has
// neither a device nor a reservation, and Attach and Detach handle that.
func (r *record) remove() error { return os.RemoveAll(r.dir.Name()) }

// find sets r.disk.Device. Its errors are those of driver.find.
func (r *record) find() (err error) {
	r.disk.Device, err = r.disk.driver().find(r.disk)
	if errors.Is(err, blockdevice.ErrEnded) {
		err = fmt.Errorf("%s %w", r.disk.Volume, err)
	}
	return err
}

// lostFile exists while a disk waits for a connection. It is written without the disk's lock.
const lostFile = "lost"

// setLost records whether a disk waits for a connection. It is best effort and only for display.
func (m *Machine) setLost(name string, lost bool) {
	path := filepath.Join(m.dirOf(name), lostFile)
	if lost {
		_ = os.WriteFile(path, nil, 0o600)
	} else {
		_ = os.Remove(path)
	}
}

// read returns the record of the named disk without locking it.
func (m *Machine) read(name string) (Disk, error) {
	d, err := readRecord(m.dirOf(name))
	d.fakeHost = m.fakeHost
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%s %w", name, ErrNotAttached)
	}
	return d, err
}

func readStored(dir string) (stored storedDisk, err error) {
	path := filepath.Join(dir, recordFile)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		path = filepath.Join(dir, localRecordFile)
		text, err = os.ReadFile(path)
	}
	if err != nil {
		return stored, err
	}
	if err := json.Unmarshal(text, &stored); err != nil {
		return stored, fmt.Errorf("%s: %w", path, err)
	}
	return stored, nil
}

// isRecorded reports whether dir still holds the record of d. An unreadable record counts as that one.
func isRecorded(dir string, d Disk) bool {
	now, err := readStored(dir)
	replaced := err == nil && now.ID != d.ID
	return !replaced && !errors.Is(err, fs.ErrNotExist)
}

// readRecord returns the disk that is recorded in dir. The error is fs.ErrNotExist if there is none,
// or if the record is a copy of another machine's.
func readRecord(dir string) (d Disk, err error) {
	stored, err := readStored(dir)
	if err != nil {
		return d, err
	}
	if stored.copied(dir) {
		return d, fs.ErrNotExist
	}
	d = stored.Disk
	if d.Remote != nil {
		d.Remote.Dir = dir
	}
	if lost, err := os.Stat(filepath.Join(dir, lostFile)); err == nil {
		d.Lost = lost.ModTime()
	}
	return d, nil
}

// records returns all disk records, sorted by name.
func (m *Machine) records() ([]Disk, error) {
	all := filepath.Dir(m.dirOf(""))
	dirs, err := os.ReadDir(all)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var disks []Disk
	for _, dir := range dirs {
		d, err := readRecord(filepath.Join(all, dir.Name()))
		if errors.Is(err, fs.ErrNotExist) { // being created or removed
			continue
		}
		if err != nil {
			return nil, err
		}
		d.fakeHost = m.fakeHost
		disks = append(disks, d)
	}
	slices.SortFunc(disks, func(a, b Disk) int { return strings.Compare(a.Name, b.Name) })
	return disks, nil
}
