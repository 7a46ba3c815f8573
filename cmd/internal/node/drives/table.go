// Package drives defines a node's records of its drives.
//
// An empty directory does not show whether a drive is new or just not mounted. So a node records the
// store and the mount point of each drive, and creates a store only where the record allows it.
//
// The records are one JSON file in the node's directory. Only the holder of that directory's lock writes
// it, and replaces it atomically.
package drives

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/internal/durable"
)

// Max is the number of drives that a node can have, and of the ports that their chunkservers use.
const Max = 64

// File is the name of the table in a node's directory.
const File = "drives.json"

// Record describes one drive.
type Record struct {
	Number  int    // never reused; 0 if the record only overrides a flag
	Dir     string // absolute
	Port    int    `json:",omitempty"`
	Class   string `json:",omitempty"` // if a command has set it
	Added   bool   `json:",omitempty"` // by a command, so it runs without a flag
	Removed bool   `json:",omitempty"` // it does not run, even with a flag

	Store      string `json:",omitempty"` // UUID; empty until the node has seen one
	New        bool   `json:",omitempty"` // the node may create the store. Invariant: Store is empty
	MountPoint string `json:",omitempty"` // empty if the drive has none of its own
	KeepFree   uint64 `json:",omitempty"` // bytes of the file system that the store leaves to others

	// As last seen.
	inventory.Hardware
	System    bool          `json:",omitempty"` // it is on the system's own file system
	BlockSize int           `json:",omitempty"` // of its file system, in bytes; 0 if unknown
	Journal   JournalDevice `json:",omitzero"`
}

// JournalDevice describes the journal device of a drive, so that the node can name it while it is absent. The drive's store
// records which device it needs. So no harm is done if this is lost, as when an older version rewrites the table.
type JournalDevice struct {
	Dir string // its mount point
	inventory.Hardware
	Disk      string `json:",omitempty"` // the whole device, which other partitions or directories may share
	BlockSize int    `json:",omitempty"` // of its file system, in bytes; 0 if unknown
}

// Table holds the records of a node. A record that is not Removed is live.
//
// Invariant: no two live records have the same Dir, Number or Store.
type Table struct {
	Format int // directory format for which the recorded drives have been checked
	Last   int // the highest Number so far
	Drives []Record
}

// Load reads the table in a node's directory. It returns an empty one if there is none.
func Load(dir string) (t Table, err error) {
	path := filepath.Join(dir, File)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return t, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &t)
	}
	if err != nil {
		return t, fmt.Errorf("cannot read the node's drives from %s: %w; repair the file, or move it aside and repeat localsnap drive add for each drive", path, err)
	}
	return t, nil
}

// Save durably replaces the table in a node's directory.
func (t Table) Save(dir string) error {
	text, err := json.MarshalIndent(t, "", "\t")
	if err == nil {
		err = durable.WriteFile(filepath.Join(dir, File), append(text, '\n'))
	}
	if err != nil {
		return fmt.Errorf("record the node's drives: %w", err)
	}
	return nil
}

// Clone returns a copy that shares nothing with t.
func (t Table) Clone() Table {
	t.Drives = slices.Clone(t.Drives)
	return t
}

// Equal reports whether t and other are the same.
func (t Table) Equal(other Table) bool {
	return t.Format == other.Format && t.Last == other.Last && slices.Equal(t.Drives, other.Drives)
}

// Find returns the latest record that matches, or nil. The pointer is valid until a record is added.
func (t Table) Find(match func(Record) bool) *Record {
	for i, r := range slices.Backward(t.Drives) {
		if match(r) {
			return &t.Drives[i]
		}
	}
	return nil
}

// At returns the live record of a directory, or nil.
func (t Table) At(dir string) *Record {
	return t.Find(func(r Record) bool { return !r.Removed && r.Dir == dir })
}

// Holding returns the live record of a store, or nil.
func (t Table) Holding(store string) *Record {
	return t.Find(func(r Record) bool { return !r.Removed && r.Store == store && store != "" })
}

// RemovedAt reports whether a directory was a drive, and is none now.
func (t Table) RemovedAt(dir string) bool {
	return t.At(dir) == nil && t.Find(func(r Record) bool { return r.Dir == dir }) != nil
}

// Append adds a record under the next number, and returns it. The directory must have no live record.
func (t *Table) Append(r Record) *Record {
	t.Last++
	r.Number = t.Last
	t.Drives = append(t.Drives, r)
	return &t.Drives[len(t.Drives)-1]
}

// Renew allows a new store in the place of r. If r had a store, that is another drive, with the next number.
func (t *Table) Renew(r *Record) {
	if r.Store != "" {
		t.Last++
		r.Number = t.Last
	}
	r.Store, r.New, r.KeepFree, r.Journal = "", true, 0, JournalDevice{}
}

// Found records that the directory of r holds a store. Numbers follow their stores, so two drives that
// are mounted in each other's place exchange them.
func (t *Table) Found(r *Record, store string) {
	switch other := t.Holding(store); {
	case other == r:
	case other != nil:
		r.Number, other.Number = other.Number, r.Number
		r.KeepFree, other.KeepFree = other.KeepFree, r.KeepFree
		r.Journal, other.Journal = other.Journal, r.Journal
		other.Store = r.Store
	case r.Store != "":
		t.Renew(r)
	}
	r.Store, r.New = store, false
}

// CheckRoom returns an error if the table has no room for another drive.
func (t Table) CheckRoom() error {
	live := slices.DeleteFunc(slices.Clone(t.Drives), func(r Record) bool { return r.Removed })
	if len(live) >= Max {
		return fmt.Errorf("a node has at most %d drives: remove one first", Max)
	}
	return nil
}

// Add records a drive that a command has prepared, with the Dir, Class, Store and MountPoint of given. If its
// directory is already a drive, that drive is retained. If its store is that of a drive in another directory,
// the drive moves.
func (t *Table) Add(given Record) (*Record, error) {
	if r := t.At(given.Dir); r != nil {
		r.Added = true
		return r, nil
	}
	r := Record{Dir: given.Dir, Class: given.Class, Added: true, Store: given.Store, New: given.Store == "", MountPoint: given.MountPoint}
	if moved := t.Holding(given.Store); moved != nil {
		r.Number, r.Class, r.KeepFree = moved.Number, cmp.Or(r.Class, moved.Class), moved.KeepFree
		r.Journal = moved.Journal
		*moved = Record{Dir: moved.Dir, Removed: true}
		t.Drives = append(t.Drives, r)
		return t.At(r.Dir), nil
	}
	if err := t.CheckRoom(); err != nil {
		return nil, err
	}
	return t.Append(r), nil
}
