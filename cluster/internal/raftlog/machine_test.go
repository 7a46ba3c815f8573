package raftlog

import (
	"bytes"
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// A directory is the content of a log's two files. journal is nil if there is none.
type directory struct{ db, journal []byte }

func readDirectory(t *testing.T, path string) directory {
	t.Helper()
	journal, err := os.ReadFile(JournalPath(path))
	if !errors.Is(err, fs.ErrNotExist) {
		must(t, err)
	}
	return directory{read(t, path), journal}
}

func (d directory) equal(other directory) bool {
	return bytes.Equal(d.db, other.db) && bytes.Equal(d.journal, other.journal)
}

// write replaces the files of the log at path.
func (d directory) write(t *testing.T, path string) {
	t.Helper()
	must(t, os.WriteFile(path, d.db, 0o600))
	must(t, os.RemoveAll(JournalPath(path)))
	if d.journal != nil {
		must(t, os.WriteFile(JournalPath(path), d.journal, 0o600))
	}
}

func (d directory) withBadMetaPage(page int) directory {
	d.db = bytes.Clone(d.db)
	d.db[page*os.Getpagesize()+64] ^= 1
	return d
}

// A machine runs a log on volatile devices.
type machine struct {
	*Log
	t             *testing.T
	path, scratch string
	devices       map[string]*volatileDevice // by path

	beforeSync  func(path string) error
	beforeWrite func(path string, p []byte, offset int64) error
}

// newMachine returns a machine whose log is not open yet.
func newMachine(t *testing.T) *machine {
	m := &machine{t: t, path: newPath(t), scratch: newPath(t)}
	m.repairDisk()
	must(t, create(m.path))
	return m
}

// startMachine returns a machine whose log has a journal, and entry 1 in raft.db.
func startMachine(t *testing.T) *machine {
	m := newMachine(t)
	must(t, m.open())
	must(t, m.StartJournal())
	must(t, m.appendBytes(10))
	return m
}

func (m *machine) repairDisk() {
	m.beforeSync = func(string) error { return nil }
	m.beforeWrite = func(string, []byte, int64) error { return nil }
}

// open is Open, with the machine's devices from the first write on.
func (m *machine) open() error {
	l, err := open(m.path, os.O_RDWR)
	if err != nil {
		return err
	}
	m.t.Cleanup(func() { l.Close() })

	m.Log, m.devices = l, make(map[string]*volatileDevice)
	l.WrapDevice(func(d Device) Device {
		path := d.(interface{ Name() string }).Name()
		m.devices[path] = &volatileDevice{
			Device: watchedDevice{d, m, path}, t: m.t, path: path, durable: read(m.t, path),
			beforeSync: func() error { return m.beforeSync(path) },
		}
		return m.devices[path]
	})

	if err := l.repair(); err != nil {
		return errors.Join(err, l.Close())
	}
	return nil
}

type watchedDevice struct {
	Device
	machine *machine
	path    string
}

func (d watchedDevice) WriteAt(p []byte, offset int64) (int, error) {
	if err := d.machine.beforeWrite(d.path, p, offset); err != nil {
		return 0, err
	}
	return d.Device.WriteAt(p, offset)
}

// appendBytes appends an entry with the given length of data.
func (m *machine) appendBytes(length int) error {
	last, _ := m.LastIndex()
	return m.StoreLog(&raft.Log{Index: last + 1, Data: bytes.Repeat([]byte{byte(last | 1)}, length)})
}

// wait lets virtual time pass.
func (m *machine) wait(d time.Duration) {
	// The log's timer calls the test's hooks under this lock. Taking it orders the test's earlier writes before them.
	m.mu.Lock()
	passed := time.After(d)
	m.mu.Unlock()

	<-passed
	synctest.Wait()
}

// afterPowerFailure returns the files as a power failure would leave them now.
func (m *machine) afterPowerFailure(r *rand.Rand) directory {
	d := readDirectory(m.t, m.path)
	d.db = m.devices[m.path].afterPowerFailure(r)
	if journal := m.devices[JournalPath(m.path)]; journal != nil && d.journal != nil {
		d.journal = journal.afterPowerFailure(r)
	}
	return d
}

// crash closes the log, and leaves the given files.
func (m *machine) crash(left directory) {
	m.mu.Lock()
	m.err = errors.New("crash")
	m.mu.Unlock()
	must(m.t, m.Close())
	left.write(m.t, m.path)
}

// summaryOf describes the log that a start would find in d.
func (m *machine) summaryOf(d directory) (string, error) {
	d.write(m.t, m.scratch)
	return summaryOfFile(m.scratch)
}

// lastIn returns the last index of the log that a start would find in d.
func (m *machine) lastIn(d directory) (uint64, error) {
	d.write(m.t, m.scratch)
	l, err := OpenReadOnly(m.scratch)
	if err != nil {
		return 0, err
	}
	defer l.Close()
	return l.LastIndex()
}
