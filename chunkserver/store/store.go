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
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

// Options tune a store. The zero value is meant for production; what is zero
// is replaced by the default named at the field.
type Options struct {
	FS  vfs.FS       // default vfs.Dir of the directory
	Log *slog.Logger // told of recovery, checkpoints and failure; default discards

	QueueBytes      int64 // of entries accepted but not yet applied, before Append blocks; default 64 MiB
	SegmentBytes    int64 // length of a journal segment; default 64 MiB; fixed when the directory is made
	CheckpointBytes int64 // journal written before a checkpoint starts by itself; default 512 MiB; negative: none ever does
	CacheBytes      int64 // memory that clean metadata, resolutions and data on its way to files take, with what the garbage collector has yet to free of them; default 256 MiB
	OpenFiles       int   // layer files held open; default its share of half of what the process may open, at most 8192
	Stores          int   // open in this process, this one included, which share its files; default 1
	Apart           int   // layers of a chunk that its views don't need, before some become one; default 16
	ReserveBytes    int64 // kept free for journal, checkpoint and deletes; default 1 GiB

	FreeEvery time.Duration // a checkpoint starts by itself this often while there is anything to free; default 5 s

	ScrubBytes  int64         // read per second in search of damage; default 16 MiB; negative: none
	ScrubPeriod time.Duration // from the start of one search to that of the next; default a week
	// Hurry paces the search of a disk on which damage was met: it returns when so many
	// more bytes may be read. Without it ScrubBytes counts there, too.
	Hurry func(ctx context.Context, bytes int) error
	// Damaged is told of what the search finds, by the goroutine that
	// searches and waits for it.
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
	o.ScrubBytes = cmp.Or(o.ScrubBytes, 16<<20)
	o.ScrubPeriod = cmp.Or(o.ScrubPeriod, 7*24*time.Hour)
	return o
}

// Store is the chunkserver's directory of layers and its journal. All methods
// may be called concurrently.
//
// Four goroutines belong to it: one has the journal written and applies what is durable,
// one makes segments ahead, one takes checkpoints, one searches for damage.
type Store struct {
	opts     Options
	fs       vfs.FS // of the directory, with the reserve, and patient
	reserve  *vfs.Reserve
	log      *slog.Logger
	unlock   func() error // of the directory
	meta     *meta
	layers   *layer.Table
	files    *files.Set
	slots    *slots.Space
	splits   atomic.Bool // large data goes to slots
	light    atomic.Bool // the last checkpoint had no files of layers to sync
	kept     atomic.Bool // something was not freed that the next checkpoint may free
	journal  *journal.Journal
	scrubber scrubber

	histories *histories

	// applying is held while a record is applied and while a capture is made.
	// It guards what follows; after it come changing, and the locks of layers,
	// files and histories.
	applying     sync.Mutex
	applied      journal.Position // behind the last record that was applied
	appliedBatch uint64

	changing [64]sync.Mutex // by index of chunk, see lock

	checkpoints   meter.Durations
	checkpointing chan struct{} // holds a token while a checkpoint is under way
	due           chan struct{} // holds a token when a checkpoint is due

	formatMu sync.Mutex
	format   format

	foundMu sync.Mutex
	found   []chunk.CopysetState // for Copysets

	cause  atomic.Pointer[error] // why the store has failed or is closed; set once
	failed chan struct{}         // closed when it has failed

	stop      chan struct{}  // closed to end the goroutines
	pipeline  sync.WaitGroup // the one that ends when the queue is closed and empty
	helpers   sync.WaitGroup // the others, which end with stop
	closeOnce sync.Once
	closeErr  error
}

const lockFile = "lock"

// Open opens the store in dir, which it creates if it does not exist or is
// empty, and brings it to the end of its journal. It refuses a directory that
// is in use, that is not a store's, or that a newer version has written; and
// reports [ErrDamaged] with file and offset if the journal is broken before
// its end.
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
		err = fmt.Errorf("%w; keep this directory, and start with an empty one, which is given copies of the data that others have", err)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open store %s: %w", dir, err), unlock())
	}
	s.unlock = unlock
	return s, nil
}

// makeDir makes dir and its parents, durably.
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
	m, err := openMeta(fs, f.store, false)
	if err != nil {
		return nil, err
	}
	s := newStore(opts, held, f, m)
	if err := s.start(); err != nil {
		return nil, errors.Join(err, s.journal.Close(), s.files.Close(), m.close())
	}
	return s, nil
}

// create makes a store's directory. The format file comes last: without it
// there is no store, and whatever is there is made anew.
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
	m, err := openMeta(fs, f.store, false)
	if err != nil {
		return format{}, err
	}
	err = m.save(&capture{first: begin.Segment, applied: begin, end: &journal.End{Position: begin}, layers: new(layer.Unsaved)})
	if err := errors.Join(err, m.close()); err != nil {
		return format{}, err
	}
	return f, f.write(fs)
}

func newStore(opts Options, held *vfs.Reserve, f format, m *meta) *Store {
	layerFiles := files.New(held, opts.OpenFiles, opts.CacheBytes/16, opts.Log)
	fs := layerFiles.FS()
	return &Store{
		opts:    opts,
		fs:      fs,
		reserve: held,
		log:     opts.Log,
		meta:    m,
		layers:  layer.NewTable(m.db, layer.Limits{Bytes: opts.CacheBytes / 2, Apart: opts.Apart}),
		files:   layerFiles,
		slots:   slots.NewSpace(),
		journal: journal.New(fs, f.store, journal.Options{
			SegmentBytes: f.segments,
			QueueBytes:   opts.QueueBytes,
			Spared:       2 + int(max(0, opts.CheckpointBytes)/f.segments), // what a checkpoint frees, and the next
			Ahead:        &vfs.Patient{FS: held.FS, Patience: fs.Patience}, // not at the expense of the reserve
		}),
		scrubber: scrubber{
			rate: opts.ScrubBytes, period: opts.ScrubPeriod, hurry: opts.Hurry, damaged: opts.Damaged,
			alarm: make(chan struct{}, 1),
		},
		histories:     newHistories(),
		checkpointing: make(chan struct{}, 1),
		due:           make(chan struct{}, 1),
		format:        f,
		failed:        make(chan struct{}),
		stop:          make(chan struct{}),
	}
}

// start recovers the store and starts its goroutines.
func (s *Store) start() error {
	if err := settleMeta(s.fs); err != nil {
		return err
	}
	saved, err := s.meta.load()
	if err != nil {
		return err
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
	s.pipeline.Go(s.process)
	s.helpers.Go(s.runCheckpoints)
	if s.scrubber.rate > 0 {
		s.helpers.Go(s.runScrub)
	}
	return nil
}

var errClosed = errors.New("store is closed")

// Close stops the store: it waits for what was accepted, takes a checkpoint,
// so that the next Open has nothing to read of the journal, and releases the directory.
// Nobody may be reading.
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
	s.cause.CompareAndSwap(nil, &errClosed)
	return errors.Join(err, s.journal.Close(), s.files.Close(), s.meta.close(), s.unlock())
}

// ID is the UUID that the directory got when it was made.
func (s *Store) ID() string { return s.format.store.String() }

// Cluster is the cluster that the store is tied to, empty if it is to none.
func (s *Store) Cluster() string {
	s.formatMu.Lock()
	defer s.formatMu.Unlock()
	if s.format.cluster == uuid.Nil {
		return ""
	}
	return s.format.cluster.String()
}

// Bind ties the store to a cluster for good, durably; it refuses any but the
// first.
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
		s.format = f
		return nil
	}
	return fmt.Errorf("%w: store %v belongs to cluster %v, not to %v", chunk.ErrInvalid, s.format.store, s.format.cluster, id)
}

// Append makes entries part of the history of their copysets. It returns once
// they are accepted, blocking while the queue is full, and then calls done
// exactly once: with nil as soon as they are durable and applied, so that
// every later ReadAt sees them, or with the error that ended the store. done
// is called in the order of acceptance for each copyset, by a goroutine of the
// store that waits for it: it must neither take long nor wait for the store.
//
// The LSN of an entry must follow on the last one of its copyset; otherwise,
// and for an entry that is malformed, Append returns an error that is
// [chunk.ErrInvalid], and nothing was accepted. The data of entries
// is pinned until done, and must match its sums: the caller has verified that.
func (s *Store) Append(ctx context.Context, entries []chunk.Entry, done func(error)) error {
	defer turn.End()
	return s.AppendLater(ctx, entries, done)
}

// AppendLater is Append that has the entries written at the end of the caller's turn: see package turn.
func (s *Store) AppendLater(ctx context.Context, entries []chunk.Entry, done func(error)) error {
	if len(entries) == 0 {
		return fmt.Errorf("%w: no entries", chunk.ErrInvalid)
	}
	for i := range entries {
		if err := entries[i].Op.Validate(); err != nil {
			return err
		}
	}
	aparts := s.claim(entries)
	if err := s.journal.Append(ctx, entries, aparts, done); err != nil {
		s.unclaim(aparts)
		return err
	}
	for i, a := range aparts {
		if a != nil {
			data := entries[i].Op.Data
			s.pipeline.Go(func() { s.placeData(a, data) }) // which does not end before the entry is journaled
		}
	}
	return nil
}

// Promise records that the copyset will refuse epochs smaller than epoch,
// and calls done as Append does when that is durable.
func (s *Store) Promise(ctx context.Context, copyset chunk.CopysetID, epoch chunk.Epoch, done func(error)) error {
	return s.journal.Promise(ctx, copyset, epoch, done)
}

// Committed tells the store that every in-sync member of the copyset is
// durable up to lsn, so that it need not keep the entries up to there.
func (s *Store) Committed(copyset chunk.CopysetID, lsn chunk.LSN) {
	s.histories.mu.Lock()
	defer s.histories.mu.Unlock()
	s.histories.of(copyset).committed(lsn)
}

// fail makes err the end of the store. What is not acknowledged by now will
// not be: after a failed sync nobody knows what the disk has.
func (s *Store) fail(err error) {
	if !s.cause.CompareAndSwap(nil, &err) {
		return
	}
	s.journal.Refuse(stopped(err)) // before anybody hears of it: a request that came then would never be answered
	close(s.failed)
	s.log.Error("store has failed", "err", err)
}

// failure is why the store is no longer usable, or nil.
func (s *Store) failure() error {
	if cause := s.cause.Load(); cause != nil {
		return *cause
	}
	return nil
}

// stopped is what callers get when err has ended the store.
func stopped(err error) error {
	if err == nil || errors.Is(err, ErrStopped) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrStopped, err)
}

// Failed is closed when the store has failed: a write or sync went wrong, and
// nothing can be relied on any more but what was acknowledged.
func (s *Store) Failed() <-chan struct{} { return s.failed }

// Err is why the store has failed or was closed, as [ErrStopped]; nil while
// it works.
func (s *Store) Err() error { return stopped(s.failure()) }
