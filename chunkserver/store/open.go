package store

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/history"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/internal/metadb"
	"github.com/localsnap/localsnap/chunkserver/store/internal/scrub"
	"github.com/localsnap/localsnap/chunkserver/store/internal/slotwrite"
	"github.com/localsnap/localsnap/chunkserver/store/internal/writeback"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// Open opens the store in dir and replays its journal. It creates a store if dir is missing or
// empty, and converts one of an older format, which cannot be undone. It rejects a directory that is
// in use, is not a store, or has a newer format. Corruption that belongs to one block or one copyset
// costs only that (journaldamage.go). If the drive has lost flushed writes, all replicas get a gap (lostjournal.go).
// For any other corruption, the error is [ErrDamaged] and names the file.
//
// If the store needs a journal on another file system and cannot use it, the error is a [JournalError]. A store that
// was closed needs none; see [JournalStatus].
func Open(dir string, opts Options) (*Store, error) {
	unlock, err := claimDir(dir, &opts)
	if err != nil {
		return nil, fmt.Errorf("open store: %w", err)
	}
	opts = opts.withDefaults(dir)
	s, err := open(opts)
	if errors.Is(err, ErrDamaged) {
		err = fmt.Errorf("%w; do not erase this directory, which may have the only copy of some data: run localsnap doctor", err)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open store %s: %w", dir, err), unlock())
	}
	s.unlock = unlock
	if err := s.mover.Resume(); err != nil {
		return nil, errors.Join(fmt.Errorf("open store %s: %w", dir, err), s.Close())
	}
	return s, nil
}

// claimDir locks the store's directory. Unless opts has a file system, it sets the one that dir is on
// now: the files of a store must not mix with those of a drive that is mounted there later.
func claimDir(dir string, opts *Options) (unlock func() error, err error) {
	if opts.FS != nil {
		return opts.FS.Lock(layout.LockFile)
	}
	if err := makeDir(dir); err != nil {
		return nil, err
	}
	pinned, release, err := vfs.Pin(dir)
	if err != nil {
		return nil, err
	}
	unlockFile, err := pinned.Lock(layout.LockFile)
	if err != nil {
		return nil, errors.Join(err, release())
	}
	opts.FS = pinned
	return func() error { return errors.Join(unlockFile(), release()) }, nil
}

// makeDir creates dir and its parents, and syncs each new entry.
func makeDir(dir string) error {
	if _, err := os.Stat(dir); err == nil {
		return nil
	}
	parent := filepath.Dir(dir)
	if parent != dir {
		if err := makeDir(parent); err != nil {
			return err
		}
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	return vfs.Dir(parent).SyncDir(".")
}

func open(opts Options) (*Store, error) {
	waits := patience(opts)
	reserve, err := vfs.Patiently(waits, func() (*vfs.Reserve, error) { return vfs.HoldReserve(opts.FS) })
	if err != nil {
		return nil, err
	}
	fs := &vfs.Patient{FS: reserve, Patience: waits}
	f, found, err := layout.ReadFormat(fs)
	switch {
	case err != nil:
	case !found:
		f, err = create(fs, opts)
	case f.Version < Newest:
		f, err = convert(fs, reserve, f, opts)
	case f.Corrected:
		opts.Log.Error("damage found", "where", layout.CorrectedFormat)
		err = f.Write(fs)
	}
	if err != nil {
		return nil, err
	}
	ds, err := deviceOpener(opts).Open(f)
	if err != nil {
		return nil, err
	}
	s, err := openOrRebuild(opts, fs, reserve, ds, f)
	if err != nil {
		return nil, errors.Join(err, ds.Close())
	}
	return s, nil
}

// openOrRebuild calls openFiles, and again after a rebuild if the database is corrupt.
func openOrRebuild(opts Options, fs vfs.FS, reserve *vfs.Reserve, ds layout.Devices, f layout.Format) (*Store, error) {
	s, err := openFiles(opts, fs, reserve, ds, f)
	if !errors.Is(err, ErrReopen) {
		return s, err
	}
	opts.Log.Error("cannot use the database", "err", err)
	if err := requestRebuild(fs); err != nil {
		return nil, err
	}
	return openFiles(opts, fs, reserve, ds, f)
}

// patience returns how a store waits for a file descriptor. It has none that it could close.
func patience(opts Options) vfs.Patience { return vfs.Patience{Log: opts.Log, Shed: func() {}} }

// create initializes a store. It begins with the temporary format file and ends with the final one, so
// the next Open recognizes an interrupted creation, and starts over.
func create(fs vfs.FS, opts Options) (f layout.Format, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("create: %w", err)
		}
	}()
	length, err := journal.SegmentLength(opts.SegmentBytes)
	if err != nil {
		return f, err
	}
	f = layout.Format{Version: Newest, Store: uuid.New(), SegmentBytes: length}
	if err := layout.BeginCreation(fs); err != nil {
		return f, err
	}
	if err := layout.RemoveAll(fs, layout.MetaFile, files.Dir, layout.IndexDBFile); err != nil {
		return f, err
	}
	begin, err := journal.Create(fs, f.Store, f.SegmentBytes)
	if err != nil {
		return f, err
	}
	x, err := openIndexed(fs, layout.IndexDBFile, f.Store, createFiles, opts)
	if err != nil {
		return f, err
	}
	start := journal.Start{First: begin.Segment, Saved: begin, End: &journal.End{Position: begin}}
	err = x.saveFirst(&metadb.Checkpoint{Journal: start}, nil)
	if err := errors.Join(err, x.close(), fs.SyncDir(".")); err != nil {
		return f, err
	}
	return f, f.Write(fs)
}

// openFiles opens and starts the store in a directory of the newest format.
func openFiles(opts Options, fs vfs.FS, reserve *vfs.Reserve, ds layout.Devices, f layout.Format) (*Store, error) {
	if err := rebuildIfRequested(fs, reserve, ds, f, opts); err != nil {
		return nil, err
	}
	s, err := newStore(opts, reserve, ds, f, useFiles)
	if err != nil {
		return nil, err
	}
	if err := s.start(); err != nil {
		return nil, errors.Join(err, s.journal.Close(), s.closeFiles())
	}
	return s, nil
}

// newStore opens the files of a directory.
func newStore(opts Options, reserve *vfs.Reserve, ds layout.Devices, f layout.Format, mode openMode) (s *Store, err error) {
	s = &Store{
		opts: opts, reserve: reserve, log: opts.Log,
		fs:            &vfs.Patient{FS: reserve, Patience: patience(opts)},
		batch:         int(min(maxBatchBytes, opts.CacheBytes/16) / chunk.BlockSize),
		histories:     history.New(),
		prefetches:    make(chan prefetch, maxPrefetches),
		conversion:    conversion{requests: make(chan chan error), complete: make(chan struct{})},
		readingAhead:  make(chan struct{}, maxReadAheads),
		checkpointing: make(chan struct{}, 1),
		due:           make(chan struct{}, 1),
		failed:        make(chan struct{}),
		stop:          make(chan struct{}),
	}
	s.scrubber = scrub.New(scrub.Options{Rate: opts.ScrubBytes, Period: opts.ScrubPeriod, Hurry: opts.Hurry, Save: s.saveDamage})
	s.format = layout.NewSavedFormat(s.fs, f, s.failOn)
	if mode == inspectFiles {
		s.batch = math.MaxInt
	}
	if s.indexed, err = openIndexed(s.fs, layout.IndexDBFile, f.Store, mode, opts); err != nil {
		return nil, err
	}
	s.index.Corrupt = func(ref chunk.Ref) { s.record(corruptPage(ref)) }
	s.buffer = writeback.New(s.data.Files)
	s.checkpointBytes.Store(opts.CheckpointBytes)
	s.journal = journal.New(s.fs, f.Store, journal.Options{
		SegmentBytes: f.SegmentBytes,
		QueueBytes:   opts.QueueBytes,
		Spared:       sparedSegments(opts.CheckpointBytes, f.SegmentBytes),
		Ahead:        &vfs.Patient{FS: reserve.FS, Patience: s.fs.Patience}, // preallocation must not use up the reserve
		Drive:        journalDrive{s},
		Budget:       journalBudget{s},
		Route:        ds.Route(f),
	})
	s.mover = s.newMover(ds)
	s.speed = s.newMeter()
	s.slotWriter = s.newSlotWriter(s.pipeline.Go)
	return s, nil
}

// newSlotWriter returns a writer for the store's data file, whose goroutines spawn starts.
func (s *Store) newSlotWriter(spawn func(func())) *slotwrite.Writer {
	return slotwrite.New(slotwrite.Env{Space: s.data, Journal: s.journal, Drive: s.speed.Drive, Fail: s.fail, Go: spawn})
}

// start recovers the store and starts its goroutines.
func (s *Store) start() error {
	if err := s.meta.Sync(s.fs); err != nil {
		return err
	}
	saved, err := s.meta.Load()
	if err != nil {
		return err
	}
	if err := s.saving(s.meta.UpdateMirror); err != nil {
		return err
	}
	if err := s.index.RestoreWitnesses(saved.Witnesses); err != nil {
		return err
	}
	s.scrubber.Restore(saved.Scrub, saved.Damage)
	if s.format.Get().Corrected {
		s.scrubber.MarkSuspect()
	}
	lost := s.format.Get().JournalLost()
	if lost {
		if err := s.replaceLostJournal(saved); err != nil {
			return err
		}
	}
	s.cover(saved.Journal.Saved.Segment, saved.Journal.First)
	if err := s.recover(saved); err != nil {
		return err
	}
	if err := s.mover.Devices().RewriteCorrected(s.log); err != nil {
		return err
	}
	s.scrubber.RestartIfDamaged()
	if lost {
		if err := s.endLoss(); err != nil {
			return err
		}
	}
	if err := s.resumeLoss(); err != nil {
		return err
	}
	if err := s.resumeConversion(); err != nil {
		return err
	}
	s.fillReserve()
	s.measureSize()
	s.meta.KV().Corrupt = func(err error) error { return s.failOn(needsRebuild(err)) }
	s.pipeline.Go(s.process)
	s.helpers.Go(s.runCheckpoints)
	s.helpers.Go(s.runSalvage)
	for range prefetchers {
		s.helpers.Go(s.runPrefetches)
	}
	if s.Conversion().Active {
		s.helpers.Go(s.runConversion)
	}
	if s.opts.CheckpointBytes >= 0 {
		s.helpers.Go(s.runCompaction)
	}
	s.helpers.Go(func() { s.speed.Run(s.untilClosed()) })
	if s.opts.ScrubBytes >= 0 {
		s.helpers.Go(s.runScrub)
	}
	s.loss.scrubDue = make(chan struct{}, 1)
	s.helpers.Go(s.runLossScrub)
	return nil
}

var errClosed = errors.New("store is closed")

// Close drains the accepted records, takes a checkpoint so that the next Open has nothing to
// replay, and unlocks the directory. No reads may be in progress. If the journal is on a device,
// Close moves it to the drive, which then has all the data.
func (s *Store) Close() error {
	s.closeOnce.Do(func() { s.closeErr = s.close() })
	return s.closeErr
}

func (s *Store) close() error {
	leaving := s.mover.Leave()
	s.journal.Refuse(stopped(errClosed))
	s.pipeline.Wait()
	close(s.stop)
	s.helpers.Wait()
	var err error
	if s.failure() == nil {
		err = s.checkpoint(true)
		if err == nil {
			err = s.mover.EndLeave()
		}
	}
	if errors.Is(s.failure(), ErrReopen) {
		err = errors.Join(err, requestRebuild(s.fs))
	}
	s.cause.CompareAndSwap(nil, &errClosed)
	return errors.Join(leaving, err, s.journal.Close(), s.mover.Close(), s.closeFiles(), s.unlock())
}

func (s *Store) closeFiles() error {
	_ = s.buffer.Wait() // the journal has the data of a failed write-back
	return s.indexed.close()
}
