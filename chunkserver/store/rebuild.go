package store

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// bbolt cannot repair or skip a page, so a store stops at the first corruption in index.db, and
// creates rebuildRequest. Open then writes the intact parts of the last checkpoint to rebuiltFile, and
// renames that to index.db. That is the commit point; no other file changes before it. The journal is
// replayed as after a crash.
const (
	rebuildRequest = "rebuild"
	rebuiltFile    = indexDBFile + ".new"
)

// ErrReopen means that a store has stopped because its database is corrupt. The next [Open] rebuilds
// the database.
var ErrReopen = errors.New("the database is corrupt and must be rebuilt")

// needsRebuild returns the cause of a failure for corruption in index.db. It is no [ErrDamaged],
// because other replicas can serve the request.
func needsRebuild(corruption error) error { return fmt.Errorf("%w: %v", ErrReopen, corruption) }

// requestRebuild makes the next Open rebuild the database.
func requestRebuild(dir vfs.FS) error {
	file, err := dir.Create(rebuildRequest)
	if err != nil {
		return err
	}
	return errors.Join(file.Close(), dir.SyncDir("."))
}

// rebuildIfRequested rebuilds the database of a directory in format 7 after requestRebuild.
func rebuildIfRequested(dir *vfs.Patient, reserve *vfs.Reserve, f format, log *slog.Logger) error {
	names, err := dir.List(".")
	if err != nil || f.version < packedFormat || !slices.Contains(names, rebuildRequest) {
		return err
	}
	for _, name := range []string{indexDBFile, indexFile, files.SlotFile} {
		if err := requireFile(dir, name); err != nil {
			return err
		}
	}
	log.Error("rebuilding the corrupt database", "file", indexDBFile)
	if err := removeAll(dir, rebuiltFile); err != nil {
		return err
	}
	lost, err := rebuild(dir, f, log)
	if spendReserve(reserve, err) {
		if err = removeAll(dir, rebuiltFile); err == nil {
			lost, err = rebuild(dir, f, log)
		}
	}
	if err != nil {
		return errors.Join(fmt.Errorf("rebuild %s: %w", indexDBFile, err), removeAll(dir, rebuiltFile))
	}
	if err := dir.Rename(rebuiltFile, indexDBFile); err != nil {
		return err
	}
	if err := dir.SyncDir("."); err != nil {
		return err
	}
	log.Warn("database rebuilt", "incomplete", lost)
	return dir.Remove(rebuildRequest)
}

// spendReserve deletes the whole reserve if err means that the disk is full, and reports whether it
// freed anything. It suits work that is too long to repeat for each file of the reserve.
func spendReserve(reserve *vfs.Reserve, err error) (freed bool) {
	for reserve.Yields(err) {
		freed = true
	}
	return freed
}

// rebuild writes rebuiltFile, and returns the number of chunks that have lost records.
func rebuild(dir *vfs.Patient, f format, log *slog.Logger) (lost int, err error) {
	db, err := openMeta(dir, rebuiltFile, f.store, false)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, db.close()) }()
	pages, err := blockspace.Open(dir, indexFile, db.db, true, log)
	if err != nil {
		return 0, err
	}
	defer pages.Close()
	data, err := blockspace.Open(dir, files.SlotFile, db.db, true, log)
	if err != nil {
		return 0, err
	}
	defer data.Close()
	corrupt, err := dir.Open(indexDBFile)
	if err != nil {
		return 0, err
	}
	defer corrupt.Close()

	probe := func() error { return probeDisk(dir) }
	table := index.New(db.db, data, pages, probe, 0)
	old, err := kv.Salvage(sectorReader(corrupt, probe), append(table.Sources(), bucketMirror, bucketJournal, bucketCopysets, bucketTokens))
	if err != nil {
		return 0, err
	}
	saved, err := db.restoreState(old)
	if err != nil {
		return 0, err
	}
	pinned, err := savedTailSlots(journal.New(dir, f.store, journal.Options{SegmentBytes: f.segments}), saved)
	if err != nil {
		return 0, err
	}
	return table.Rebuild(old, saved.ends(), pinned)
}

// sectorReader returns a function that reads a file, and reports a bad sector as ErrDamaged.
func sectorReader(file vfs.File, probe func() error) func(p []byte, off int64) error {
	return func(p []byte, off int64) error {
		err := blockspace.Diagnose(func() error { return file.ReadAt(p, off) }, probe)
		if errors.Is(err, blockspace.ErrBadSector) {
			return fmt.Errorf("%w: %w", ErrDamaged, err)
		}
		return err
	}
}

// restoreState saves the state of the journal and the copysets from a corrupt database, and marks the
// disk as suspect. It returns that state.
func (m *meta) restoreState(old *kv.Remains) (*capture, error) {
	records, err := salvageState(old)
	if err != nil {
		return nil, err
	}
	if err := m.commit(records.save); err != nil {
		return nil, err
	}
	saved, err := m.load()
	if err != nil {
		return nil, err
	}
	return saved, m.saveDamage(savedDamage{true, saved.damage.left})
}
