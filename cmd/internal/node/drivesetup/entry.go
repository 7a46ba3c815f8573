// Package drivesetup does root's part of adding a drive: it checks, formats and mounts a device or
// directory, and mounts it again at each boot. The node then only sees a directory.
//
// Each mount has an entry, CONFIG/drives/ID.json, and the mount point DATA/drive-ID. The ID follows from the
// UUID of the file system, or from the path of the directory. So a repeated command finds the work of an
// interrupted one, and /etc/fstab, where a mistake stops the boot, stays untouched. A journal device is
// prepared in the same way, and mounted at DATA/journal-ID (journal.go).
//
// The steps are: write the entry as an intent, format, complete the entry, mount, and set the owner. The
// intent allows the same device to be formatted again. No such device has been mounted, so it has no data.
package drivesetup

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/cmd/internal/node/blockdev"
	"github.com/localsnap/localsnap/cmd/internal/node/journaldev"
	"github.com/localsnap/localsnap/internal/durable"
	"github.com/localsnap/localsnap/internal/flock"
)

// Machine holds the absolute directories of a node. Only root may be able to write to them.
type Machine struct {
	ConfigDir, DataDir string

	devices func() []blockdev.Device // replaces blockdev.All in tests
}

// An entry describes the mount of a drive or a journal device.
type entry struct {
	id string

	Journal bool `json:",omitempty"` // it is a journal device

	// Of a device:
	UUID       uuid.UUID `json:",omitzero"`  // of its file system
	Formatting string    `json:",omitempty"` // its fingerprint, until the file system is complete

	// Of a directory:
	Source      string `json:",omitempty"`
	SourceMount string `json:",omitempty"` // mount point of its file system
}

func deviceEntry(id uuid.UUID) entry { return entry{id: id.String()[:8], UUID: id} }

func (m Machine) entryDir() string { return filepath.Join(m.ConfigDir, "drives") }

func (m Machine) entryFile(e entry) string { return filepath.Join(m.entryDir(), e.id+".json") }

func (m Machine) mountPoint(e entry) string {
	if e.Journal {
		return string(journaldev.At(m.DataDir, e.id))
	}
	return filepath.Join(m.DataDir, "drive-"+e.id)
}

// entries returns the entries that it can read, and the errors of the others.
func (m Machine) entries() (all []entry, err error) {
	files, err := os.ReadDir(m.entryDir())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	errs := []error{err}
	for _, file := range files {
		id, ok := strings.CutSuffix(file.Name(), ".json")
		if !ok {
			continue
		}
		e := entry{id: id}
		text, err := os.ReadFile(m.entryFile(e))
		if err == nil {
			err = json.Unmarshal(text, &e)
		}
		if err == nil && (e.UUID == uuid.Nil) == (e.Source == "") {
			err = errors.New("it needs either UUID or Source")
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("cannot read %s: %w; delete it, and repeat localsnap drive add or drive journal for its device", m.entryFile(e), err))
			continue
		}
		all = append(all, e)
	}
	return all, errors.Join(errs...)
}

func (m Machine) save(e entry) error {
	text, err := json.Marshal(e)
	if err != nil {
		return err
	}
	if err := durable.MkdirAll(m.entryDir(), 0o755); err != nil {
		return err
	}
	return durable.WriteFile(m.entryFile(e), append(text, '\n'))
}

// Lock keeps other commands from changing the machine's drives until unlock is called.
func (m Machine) Lock() (unlock func() error, err error) {
	if err := durable.MkdirAll(m.ConfigDir, 0o755); err != nil {
		return nil, err
	}
	dir, err := os.Open(m.ConfigDir)
	if err != nil {
		return nil, err
	}
	if err := flock.Try(dir); err != nil {
		dir.Close()
		return nil, fmt.Errorf("another command is changing this machine's drives: wait for it (lock %s: %w)", m.ConfigDir, err)
	}
	return func() error { return flock.Close(dir) }, nil
}
