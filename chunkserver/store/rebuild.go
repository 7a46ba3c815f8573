package store

import (
	"errors"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/internal/metadb"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// bbolt cannot repair or skip a page, so a store stops at the first corruption in index.db, and
// creates rebuildRequest. Open then writes the intact parts of the last checkpoint to rebuiltFile, and
// renames that to index.db. That is the commit point; no other content changes before it. The journal is
// replayed as after a crash.
//
// If several pages are corrupt or outdated, the result may mix checkpoints. The store then opens with a gap in the content
// of each replica, so that it can still supply its blocks (lostjournal.go).
const (
	rebuildRequest = "rebuild"
	rebuiltFile    = layout.IndexDBFile + ".new"
)

// ErrReopen means that a store has stopped because its database is corrupt. The next [Open] rebuilds
// the database.
var ErrReopen = errors.New("the database is corrupt and must be rebuilt")

// needsRebuild returns the cause of a failure for corruption in index.db. It is no [ErrDamaged],
// because other replicas can serve the request.
func needsRebuild(corruption error) error { return fmt.Errorf("%w: %v", ErrReopen, corruption) }

// requestRebuild makes the next Open rebuild the database.
func requestRebuild(dir vfs.FS) error { return layout.Touch(dir, rebuildRequest) }

// rebuildIfRequested rebuilds the database after requestRebuild.
func rebuildIfRequested(dir vfs.FS, reserve *vfs.Reserve, ds layout.Devices, f layout.Format, opts Options) error {
	names, err := dir.List(".")
	if err != nil || !slices.Contains(names, rebuildRequest) {
		return err
	}
	for _, name := range []string{layout.IndexDBFile, layout.IndexFile, files.SlotFile} {
		if err := layout.RequireFile(dir, name); err != nil {
			return err
		}
	}
	opts.Log.Error("rebuilding the corrupt database", "file", layout.IndexDBFile)
	if err := layout.RemoveAll(dir, rebuiltFile); err != nil {
		return err
	}
	lost, err := rebuild(dir, ds, f, opts)
	if spendReserve(reserve, err) {
		if err = layout.RemoveAll(dir, rebuiltFile); err == nil {
			lost, err = rebuild(dir, ds, f, opts)
		}
	}
	if err != nil {
		return errors.Join(fmt.Errorf("rebuild %s: %w", layout.IndexDBFile, err), layout.RemoveAll(dir, rebuiltFile))
	}
	if err := dir.Rename(rebuiltFile, layout.IndexDBFile); err != nil {
		return err
	}
	if err := dir.SyncDir("."); err != nil {
		return err
	}
	opts.Log.Warn("database rebuilt", "incomplete", lost)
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
func rebuild(dir vfs.FS, ds layout.Devices, f layout.Format, opts Options) (lost int, err error) {
	corrupt, err := dir.Open(layout.IndexDBFile)
	if err != nil {
		return 0, err
	}
	defer corrupt.Close()
	x, err := openIndexed(dir, rebuiltFile, f.Store, createFiles, opts)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, x.close()) }()
	read := func(p []byte, off int64) error {
		opts.Progress()
		return readSectors(dir, corrupt, p, off)
	}
	old, err := kv.Salvage(read, append(x.index.Sources(), metadb.Sources()...))
	if err != nil {
		return 0, err
	}
	saved, err := x.meta.RestoreState(old)
	if err != nil {
		return 0, err
	}
	if err := reviveSegments(dir, f, saved); err != nil {
		return 0, err
	}
	var scan journalScan
	if !f.JournalLost() {
		if scan, err = scanJournal(dir, ds, f, saved, func(*journal.Record) {}); err != nil {
			return 0, err
		}
	}
	if lost, err = x.index.Rebuild(old, saved.Witnesses, saved.Ends(), scan.pinned); err != nil {
		return 0, err
	}
	return lost, saveDoubts(x.meta, old.Doubts)
}

// saveDoubts adds the doubts of a rebuild to the new database, where the recovery from a loss finds them.
func saveDoubts(db *metadb.DB, doubts kv.Doubts) error {
	loss, err := db.LoadLoss()
	if err != nil || doubts == (kv.Doubts{}) {
		return err
	}

	if doubts.Stale {
		loss.Forgetful |= metadb.Drive
	}
	if doubts.Inexact {
		loss.Unmarked, loss.Inexact = true, true
	}
	return db.SaveLoss(loss)
}

// readSectors reads from a file in dir, and reports a bad sector as ErrDamaged.
func readSectors(dir vfs.FS, file vfs.File, p []byte, off int64) error {
	err := blockspace.Diagnose(func() error { return file.ReadAt(p, off) }, func() error { return layout.ProbeDisk(dir) })
	if errors.Is(err, blockspace.ErrBadSector) {
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return err
}
