package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

// Options configures a store. The zero value suits production: each zero field takes the default in
// its comment.
type Options struct {
	FS  vfs.FS       // default vfs.Dir of the directory
	Log *slog.Logger // logs recovery, checkpoints and failures; default discards

	QueueBytes      int64 // bytes accepted but not yet applied before Append blocks; default 64 MiB
	SegmentBytes    int64 // length of a journal segment, fixed when the store is created; default 64 MiB
	CheckpointBytes int64 // journal bytes between automatic checkpoints; default 512 MiB; negative disables them
	CacheBytes      int64 // memory for clean metadata, resolved views and buffered writes, including GC overhead; default 256 MiB
	OpenFiles       int   // layer files kept open, in formats up to 6; default is half of RLIMIT_NOFILE divided by Stores, at most 8192
	Stores          int   // number of stores that share this process's file descriptors; default 1
	Apart           int   // layers per chunk, beyond those its views need, that trigger a merge in formats up to 6; default 16
	ReserveBytes    int64 // free space kept for the journal, checkpoints and deletions; default 1 GiB

	FreeEvery time.Duration // interval of automatic checkpoints while there is space to free; default 5 s

	ScrubBytes  int64         // scrub rate in bytes per second; default 16 MiB, or more to finish within ScrubPeriod; negative disables the scrub
	ScrubPeriod time.Duration // interval between the starts of scrub passes; default one week
	// Hurry paces the scrub of a suspect disk. It blocks until that many more bytes may be read. If
	// it is nil, ScrubBytes applies.
	Hurry func(ctx context.Context, bytes int) error
	// Damaged receives each finding of the scrub. The scrub waits for it to return.
	Damaged func(Finding)
}

func (o Options) withDefaults(dir string) Options {
	if o.FS == nil {
		o.FS = vfs.Dir(dir)
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	o.QueueBytes = cmp.Or(o.QueueBytes, 64<<20)
	o.SegmentBytes = cmp.Or(o.SegmentBytes, 64<<20)
	o.CheckpointBytes = cmp.Or(o.CheckpointBytes, 512<<20)
	o.CacheBytes = cmp.Or(o.CacheBytes, 256<<20)
	o.Stores = cmp.Or(o.Stores, 1)
	o.OpenFiles = cmp.Or(o.OpenFiles, min(8192, vfs.MaxOpenFiles()/2/o.Stores))
	o.Apart = cmp.Or(o.Apart, 16)
	o.ReserveBytes = cmp.Or(o.ReserveBytes, 1<<30)
	o.FreeEvery = cmp.Or(o.FreeEvery, 5*time.Second)
	o.ScrubPeriod = cmp.Or(o.ScrubPeriod, 7*24*time.Hour)
	return o
}

// Store is a chunkserver's directory of layers and its journal. It is safe for concurrent use.
//
// Its long-lived goroutines write the journal and apply durable records, preallocate segments, take
// checkpoints, scrub, convert the directory, compact, and prefetch index records.
type Store struct {
	opts       Options
	fs         *vfs.Patient // the directory, wrapped in vfs.Reserve
	reserve    *vfs.Reserve
	log        *slog.Logger
	unlock     func() error // releases the directory
	meta       *meta        // replaced by a conversion, under the checkpoint lock and damage.saving
	legacy     *legacy      // nil if the directory had format 7 at Open
	packed     atomic.Pointer[packed]
	useSlots   atomic.Bool // whole parts are written to slots
	conversion conversion
	journal    *journal.Journal
	scrubber   scrubber

	histories *histories

	// applying is held while a record is applied and while a checkpoint captures the state. It
	// guards the two fields below. It is acquired before the locks of the engine and the
	// histories.
	applying     sync.Mutex
	applied      journal.Position // end of the last applied record
	appliedBatch uint64

	repairing sync.RWMutex // held by repairs, so that the engine is not replaced; acquired before applying

	checkpoints   meter.Durations
	checkpointing chan struct{} // holds a token while a checkpoint runs
	due           chan struct{} // holds a token when a checkpoint is due

	formatMu sync.Mutex
	format   format
	version  atomic.Int32 // of format, for readers that must not wait while its file is replaced

	foundMu sync.Mutex
	found   []chunk.CopysetState // state at Open, for Copysets

	cause  atomic.Pointer[error] // why the store failed or was closed; set once
	failed chan struct{}         // closed on failure

	stop      chan struct{}  // closed to stop the helpers
	pipeline  sync.WaitGroup // the journal writer and slot writes, which end when the queue is closed and drained
	helpers   sync.WaitGroup // the other goroutines
	closeOnce sync.Once
	closeErr  error
}

const lockFile = "lock"

// Open opens the store in dir and replays its journal. It creates a store if dir is missing or
// empty. It rejects a directory that is in use, is not a store, or has a newer format. If the
// journal is corrupt before its end, the error is [ErrDamaged] and names the file and offset.
func Open(dir string, opts Options) (*Store, error) {
	if opts.FS == nil {
		if err := makeDir(dir); err != nil {
			return nil, fmt.Errorf("open store: %w", err)
		}
	}
	opts = opts.withDefaults(dir)
	unlock, err := opts.FS.Lock(lockFile)
	if err != nil {
		return nil, fmt.Errorf("open store: %w", err)
	}
	s, err := open(opts)
	if errors.Is(err, ErrDamaged) {
		err = fmt.Errorf("%w; keep this directory for analysis and restart with an empty one, which the cluster refills from other replicas", err)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open store %s: %w", dir, err), unlock())
	}
	s.unlock = unlock
	return s, nil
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
	waits := vfs.Patience{Log: opts.Log, Shed: func() {}} // nothing is open yet
	held, err := vfs.Patiently(waits, func() (*vfs.Reserve, error) { return vfs.HoldReserve(opts.FS) })
	if err != nil {
		return nil, err
	}
	fs := &vfs.Patient{FS: held, Patience: waits}
	f, found, err := readFormat(fs)
	if err != nil {
		return nil, err
	}
	if !found {
		if f, err = create(fs, opts); err != nil {
			return nil, fmt.Errorf("create: %w", err)
		}
	}
	if f.version < formatVersion {
		f.version = formatVersion
		if err := f.write(fs); err != nil {
			return nil, err
		}
	}
	s, err := openFiles(opts, fs, held, f)
	if !errors.Is(err, ErrReopen) {
		return s, err
	}
	opts.Log.Error("cannot use the database", "err", err)
	if err := requestRebuild(fs); err != nil {
		return nil, err
	}
	return openFiles(opts, fs, held, f)
}

// openFiles opens and starts the store in an existing directory.
func openFiles(opts Options, fs *vfs.Patient, held *vfs.Reserve, f format) (*Store, error) {
	if err := rebuildIfRequested(fs, held, f, opts.Log); err != nil {
		return nil, err
	}
	s, err := newStore(opts, held, f, false)
	if err != nil {
		return nil, err
	}
	if err := s.start(); err != nil {
		return nil, errors.Join(err, s.journal.Close(), s.closeEngines())
	}
	return s, nil
}

// create initializes a store. It writes the format file last, so an interrupted creation starts
// over at the next Open.
func create(fs vfs.FS, opts Options) (format, error) {
	length, err := journal.SegmentLength(opts.SegmentBytes)
	if err != nil {
		return format{}, err
	}
	f := format{version: formatVersion, store: uuid.New(), segments: length}
	if err := fs.Mkdir(files.Dir); err != nil {
		return format{}, err
	}
	if err := fs.Remove(metaFile); err != nil && !errors.Is(err, os.ErrNotExist) {
		return format{}, err
	}
	begin, err := journal.Create(fs, f.store, f.segments)
	if err != nil {
		return format{}, err
	}
	m, err := openMeta(fs, metaFile, f.store, false)
	if err != nil {
		return format{}, err
	}
	err = m.save(&capture{first: begin.Segment, applied: begin, end: &journal.End{Position: begin}, saveLayers: new(layer.Unsaved).Save})
	if err := errors.Join(err, m.close()); err != nil {
		return format{}, err
	}
	return f, f.write(fs)
}

// newStore opens the database and the engine of a directory.
func newStore(opts Options, held *vfs.Reserve, f format, readOnly bool) (s *Store, err error) {
	s = &Store{
		opts: opts, reserve: held, log: opts.Log, format: f,
		fs: &vfs.Patient{FS: held, Patience: vfs.Patience{Log: opts.Log, Shed: func() {}}},
		scrubber: scrubber{
			rate: cmp.Or(opts.ScrubBytes, defaultScrubBytes), adapts: opts.ScrubBytes == 0,
			period: opts.ScrubPeriod, hurry: opts.Hurry, damaged: opts.Damaged, alarm: make(chan struct{}, 1),
		},
		histories:     newHistories(),
		conversion:    conversion{requests: make(chan chan error), wanted: make(chan struct{}, 1)},
		checkpointing: make(chan struct{}, 1),
		due:           make(chan struct{}, 1),
		failed:        make(chan struct{}),
		stop:          make(chan struct{}),
	}
	s.version.Store(int32(f.version))
	if f.version >= packedFormat {
		e, err := openPacked(s, false, readOnly)
		if err != nil {
			return nil, err
		}
		s.meta = e.db
		s.packed.Store(e)
		s.useSlots.Store(true)
	} else {
		if s.meta, err = openMeta(s.fs, metaFile, f.store, readOnly); err != nil {
			return nil, err
		}
		layerFiles := files.New(held, opts.OpenFiles, opts.CacheBytes/16, opts.Log)
		s.fs, s.legacy = layerFiles.FS(), newLegacy(s, layerFiles)
	}
	s.journal = s.newJournal()
	return s, nil
}

func (s *Store) newJournal() *journal.Journal {
	return journal.New(s.fs, s.format.store, journal.Options{
		SegmentBytes: s.format.segments,
		QueueBytes:   s.opts.QueueBytes,
		Spared:       2 + int(max(0, s.opts.CheckpointBytes)/s.format.segments), // the segments that one checkpoint frees, and the next
		Ahead:        &vfs.Patient{FS: s.reserve.FS, Patience: s.fs.Patience},   // preallocation must not use up the reserve
	})
}

// start recovers the store and starts its goroutines.
func (s *Store) start() error {
	if err := s.meta.sync(s.fs); err != nil {
		return err
	}
	saved, err := s.meta.load()
	if err != nil {
		return err
	}
	if !s.meta.plain {
		if err := s.saving(s.meta.updateMirror); err != nil {
			return err
		}
	}
	s.scrubber.state = saved.scrub
	s.scrubber.damage.restore(saved.damage)
	if err := s.recover(saved); err != nil {
		return err
	}
	if s.scrubber.damage.suspect {
		s.scrubber.state.Next = chunk.Ref{} // restart the pass
	}
	s.fillReserve()
	if e := s.packed.Load(); e != nil {
		e.stopOnCorruption()
	}
	s.pipeline.Go(s.process)
	s.helpers.Go(s.runCheckpoints)
	s.helpers.Go(s.runConversion)
	if e := s.packed.Load(); e != nil {
		e.startHelpers()
	}
	if s.scrubber.rate > 0 {
		s.helpers.Go(s.runScrub)
	}
	return nil
}

var errClosed = errors.New("store is closed")

// Close drains the accepted records, takes a checkpoint so that the next Open has nothing to
// replay, and unlocks the directory. No reads may be in progress.
func (s *Store) Close() error {
	s.closeOnce.Do(func() { s.closeErr = s.close() })
	return s.closeErr
}

func (s *Store) close() error {
	s.journal.Refuse(stopped(errClosed))
	s.pipeline.Wait()
	close(s.stop)
	s.helpers.Wait()
	var err error
	if s.failure() == nil {
		err = s.checkpoint(true)
	}
	if errors.Is(s.failure(), ErrReopen) {
		err = errors.Join(err, requestRebuild(s.fs))
	}
	s.cause.CompareAndSwap(nil, &errClosed)
	return errors.Join(err, s.journal.Close(), s.closeEngines(), s.unlock())
}

// ID returns the UUID that the store was given at creation.
func (s *Store) ID() string { return s.format.store.String() }

// Cluster returns the UUID of the cluster that the store is bound to, or "".
func (s *Store) Cluster() string {
	s.formatMu.Lock()
	defer s.formatMu.Unlock()
	if s.format.cluster == uuid.Nil {
		return ""
	}
	return s.format.cluster.String()
}

// Bind permanently and durably binds the store to a cluster. It is idempotent, and rejects any
// other cluster afterward.
func (s *Store) Bind(cluster string) error {
	id, err := uuid.Parse(cluster)
	if err != nil {
		return fmt.Errorf("%w: cluster: %w", chunk.ErrInvalid, err)
	}
	s.formatMu.Lock()
	defer s.formatMu.Unlock()
	switch s.format.cluster {
	case id:
		return nil
	case uuid.Nil:
		f := s.format
		f.cluster = id
		if err := f.write(s.fs); err != nil {
			s.fail(err)
			return stopped(err)
		}
		s.format.cluster = id
		return nil
	}
	return fmt.Errorf("%w: store %v belongs to cluster %v, not to %v", chunk.ErrInvalid, s.format.store, s.format.cluster, id)
}

// Append adds entries to the histories of their copysets. It blocks while the queue is full, and
// returns once the entries are accepted.
//
// It then calls done exactly once: with nil when the entries are durable and visible to ReadAt, or
// with the error that stopped the store. For each copyset, callbacks run in order of acceptance on
// the journal's goroutine, so done must be quick and must not wait for the store.
//
// Each entry's LSN must follow the last one of its copyset. If it does not, or an entry is
// malformed, Append returns [chunk.ErrInvalid] and accepts nothing. The caller must have verified
// the data against its checksums. The data stays pinned until done is called.
func (s *Store) Append(ctx context.Context, entries []chunk.Entry, done func(error)) error {
	defer turn.End()
	return s.AppendLater(ctx, entries, done)
}

// AppendLater is like Append, but defers the write to the end of the caller's turn; see package
// turn.
func (s *Store) AppendLater(ctx context.Context, entries []chunk.Entry, done func(error)) error {
	if len(entries) == 0 {
		return fmt.Errorf("%w: no entries", chunk.ErrInvalid)
	}
	for i := range entries {
		if err := entries[i].Op.Validate(); err != nil {
			return err
		}
	}
	e := s.current()
	slotWrites := s.allocateSlots(e, entries)
	if err := s.journal.Append(ctx, entries, slotWrites, done); err != nil {
		releaseSlots(e, slotWrites)
		return err
	}
	for i := range entries {
		e.prefetch(&entries[i].Op)
	}
	for i, a := range slotWrites {
		if a != nil {
			data := entries[i].Op.Data
			s.pipeline.Go(func() { s.journal.Placed(a, s.writeSlots(e, a.Slots, data)) }) // the pipeline cannot end before the entry is journaled
		}
	}
	return nil
}

// Promise durably records that the copyset rejects epochs below epoch. It calls done as Append
// does.
func (s *Store) Promise(ctx context.Context, copyset chunk.CopysetID, epoch chunk.Epoch, done func(error)) error {
	return s.journal.Promise(ctx, copyset, epoch, done)
}

// Committed reports that the copyset's entries up to lsn are durable on every in-sync member, so
// the store need not retain them.
func (s *Store) Committed(copyset chunk.CopysetID, lsn chunk.LSN) {
	s.histories.mu.Lock()
	defer s.histories.mu.Unlock()
	s.histories.of(copyset).committed(lsn)
}

// fail stops the store permanently. Nothing more is acknowledged, because after a failed fsync the
// disk's content is unknown.
func (s *Store) fail(err error) {
	if !s.cause.CompareAndSwap(nil, &err) {
		return
	}
	s.journal.Refuse(stopped(err)) // first, or a request sent after Failed fires might never get a reply
	close(s.failed)
	s.log.Error("store has failed", "err", err)
}

// failure returns why the store is unusable, or nil.
func (s *Store) failure() error {
	if cause := s.cause.Load(); cause != nil {
		return *cause
	}
	return nil
}

// stopped wraps the cause of a store's failure in ErrStopped.
func stopped(err error) error {
	if err == nil || errors.Is(err, ErrStopped) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrStopped, err)
}

// Failed returns a channel that is closed when a write or fsync has failed, or with [ErrReopen]. After
// that, only acknowledged data can be relied on.
func (s *Store) Failed() <-chan struct{} { return s.failed }

// Err returns nil while the store works. After a failure or Close, it returns the cause wrapped in
// [ErrStopped].
func (s *Store) Err() error { return stopped(s.failure()) }

// untilClosed returns a context that Close cancels. Only a helper may call it.
func (s *Store) untilClosed() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	s.helpers.Go(func() {
		<-s.stop
		cancel()
	})
	return ctx
}
