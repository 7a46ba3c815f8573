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
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/cluster/durable"
)

// A disk has a directory, called by the hash of its name, as names may be longer than
// those of files. Processes lock it to change the disk. disk.json in it says what the disk is.

const recordFile = "disk.json"

// record is a disk that is written down, and locked.
type record struct {
	dir  *os.File
	disk Disk // without an ID if it is not written down yet

	// blank is set while the volume is marked Formatting and known to be empty.
	blank bool
}

func (m *Machine) dirOf(name string) string {
	sum := sha256.Sum256([]byte(name))
	dir := m.Dir
	if dir == "" {
		dir = DefaultDir
	}
	return filepath.Join(dir, hex.EncodeToString(sum[:16]))
}

// open locks a disk's record when others have done with it. If there is none it makes one,
// or else returns ErrNotAttached.
func (m *Machine) open(ctx context.Context, name string, make bool) (*record, error) {
	path := m.dirOf(name)
	ctx, cancel := context.WithTimeout(ctx, m.timeout())
	defer cancel()
	for {
		if make {
			if err := durable.MkdirAll(path, 0o700); err != nil {
				return nil, err
			}
		}
		r, err := openDir(ctx, path)
		if errors.Is(err, fs.ErrNotExist) {
			if make {
				continue // somebody has just removed it
			}
			return nil, fmt.Errorf("%s %w", name, ErrNotAttached)
		}
		if err != nil {
			return nil, err
		}
		r.disk, err = m.read(name)
		if errors.Is(err, ErrNotAttached) && make {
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

// openDir opens a directory and locks it, unless it is removed before.
func openDir(ctx context.Context, path string) (*record, error) {
	dir, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	r := &record{dir: dir}
	if err = r.lock(ctx); err == nil {
		var locked, now fs.FileInfo
		if locked, err = dir.Stat(); err == nil {
			now, err = os.Stat(path)
		}
		if err == nil && !os.SameFile(now, locked) {
			err = fs.ErrNotExist
		}
	}
	if err != nil {
		r.close()
		return nil, err
	}
	return r, nil
}

// lock waits until no other process has the directory locked.
func (r *record) lock(ctx context.Context) error {
	for {
		err := unix.Flock(int(r.dir.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if !errors.Is(err, unix.EWOULDBLOCK) {
			return err
		}
		if sleep.For(ctx, lockPause) != nil {
			return fmt.Errorf("another process has it locked: %w", context.Cause(ctx))
		}
	}
}

// lockPause is between two tries to lock a directory.
const lockPause = 20 * time.Millisecond

// close unlocks the record.
func (r *record) close() { r.dir.Close() }

// write makes the record durable.
func (r *record) write() error {
	text, err := json.MarshalIndent(r.disk, "", "  ")
	if err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(r.dir.Name(), recordFile), append(text, '\n'))
}

// remove forgets the disk.
func (r *record) remove() error { return os.RemoveAll(r.dir.Name()) }

// find looks for the disk's device, with the errors of driver.find.
func (r *record) find() (err error) {
	r.disk.Device, err = r.disk.driver().find(r.disk)
	if errors.Is(err, errEnded) {
		err = fmt.Errorf("%s %w", r.disk.Volume, err)
	}
	return err
}

// connect gives the disk a device.
func (r *record) connect(ctx context.Context) (err error) {
	if r.disk.Device, err = r.disk.driver().connect(ctx, r.disk); err != nil {
		return err
	}
	return r.disk.link()
}

// lostFile is there while a disk waits for a connection. It is written without the disk's lock.
const lostFile = "lost"

// lose notes whether a disk waits for a connection, for people to see.
func (m *Machine) lose(d Disk, lost bool) {
	path := filepath.Join(m.dirOf(d.Name), lostFile)
	if lost {
		_ = os.WriteFile(path, nil, 0o600)
	} else {
		_ = os.Remove(path)
	}
}

// read returns the disk that is written down under a name, whoever has it locked.
func (m *Machine) read(name string) (Disk, error) {
	d, err := readRecord(m.dirOf(name))
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%s %w", name, ErrNotAttached)
	}
	return d, err
}

func readRecord(dir string) (d Disk, err error) {
	path := filepath.Join(dir, recordFile)
	text, err := os.ReadFile(path)
	if err != nil {
		return d, err
	}
	if err := json.Unmarshal(text, &d); err != nil {
		return d, fmt.Errorf("%s: %w", path, err)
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
		if errors.Is(err, fs.ErrNotExist) { // about to be written, or just removed
			continue
		}
		if err != nil {
			return nil, err
		}
		disks = append(disks, d)
	}
	slices.SortFunc(disks, func(a, b Disk) int { return strings.Compare(a.Name, b.Name) })
	return disks, nil
}
