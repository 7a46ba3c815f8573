package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/history"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/internal/scrub"
	"github.com/localsnap/localsnap/chunkserver/store/internal/slotwrite"
	"github.com/localsnap/localsnap/chunkserver/store/internal/speed"
	"github.com/localsnap/localsnap/chunkserver/store/internal/writeback"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

// Options configures a store. The zero value suits production: each zero field takes the default in
// its comment.
type Options struct {
	FS  vfs.FS       // default vfs.Dir of the directory
	Log *slog.Logger // logs recovery, checkpoints and failures; default discards

	// PinJournal opens the directory of a journal on another file system; default vfs.Pin. Any error means that the
	// journal is absent.
	PinJournal func(dir string) (fs vfs.FS, release func() error, err error)

	QueueBytes      int64 // bytes accepted but not yet applied before Append blocks; default 64 MiB
	SegmentBytes    int64 // length of a journal segment, fixed when the store is created; default 64 MiB
	CheckpointBytes int64 // journal bytes between automatic checkpoints; default 512 MiB; negative disables them
	CacheBytes      int64 // memory for clean metadata and buffered writes, including GC overhead; default 256 MiB
	ReserveBytes    int64 // free space kept for the journal, checkpoints and deletions; default 1 GiB
	KeepFreeBytes   int64 // further free space that new data leaves to the file system's other users

	// CurrentCacheBytes, if set, resizes the cache of an open store, within about FreeEvery. CacheBytes then sizes
	// only the buffer for writes. The function must not block.
	CurrentCacheBytes func() int64

	// Medium is "hdd" or "ssd", if the caller is sure of that. Otherwise the store measures whether its
	// drive seeks.
	Medium string

	FreeEvery time.Duration // interval of automatic checkpoints while there is space to free or much to replay; default 5 s

	ScrubBytes  int64         // scrub rate in bytes per second; default 16 MiB, or more to finish within ScrubPeriod; negative disables the scrub
	ScrubPeriod time.Duration // interval between the starts of scrub passes; default one week
	// Hurry paces the scrub of a suspect disk. It blocks until that many more bytes may be read. If
	// it is nil, ScrubBytes applies.
	Hurry func(ctx context.Context, bytes int) error
	// Damaged receives each finding of the scrub. The scrub waits for it to return.
	Damaged func(Finding)
	// Progress is called often while Open converts the directory or rebuilds its database, which can
	// take minutes.
	Progress func()
	// Replayed is called while Open replays the journal, each time that the percentage of applied
	// records changes.
	Replayed func(percent int)

	// Tests replace the measurements of the journal, and of the drive while the journal is on a device.
	latency      func(*journal.Journal) time.Duration
	driveLatency time.Duration
}

const defaultSegmentBytes = 64 << 20

func (o Options) withDefaults(dir string) Options {
	if o.PinJournal == nil {
		o.PinJournal = vfs.Pin
	}
	if o.FS == nil {
		o.FS = vfs.Dir(dir)
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	if o.Progress == nil {
		o.Progress = func() {}
	}
	if o.Replayed == nil {
		o.Replayed = func(int) {}
	}
	if o.latency == nil {
		o.latency = (*journal.Journal).Latency
	}
	o.QueueBytes = cmp.Or(o.QueueBytes, 64<<20)
	o.SegmentBytes = cmp.Or(o.SegmentBytes, defaultSegmentBytes)
	o.CheckpointBytes = cmp.Or(o.CheckpointBytes, 512<<20)
	o.CacheBytes = cmp.Or(o.CacheBytes, 256<<20)
	o.ReserveBytes = cmp.Or(o.ReserveBytes, 1<<30)
	o.FreeEvery = cmp.Or(o.FreeEvery, 5*time.Second)
	o.ScrubPeriod = cmp.Or(o.ScrubPeriod, 7*24*time.Hour)
	return o
}

// Store is a chunkserver's directory of layers and its journal. It is safe for concurrent use.
//
// Its long-lived goroutines write the journal and apply durable records, preallocate segments, take
// checkpoints, scrub, move layer files, compact, probe the drive, and prefetch and salvage index records.
type Store struct {
	opts    Options
	fs      *vfs.Patient // the directory, wrapped in vfs.Reserve
	reserve *vfs.Reserve
	log     *slog.Logger
	unlock  func() error // releases the directory

	// The parts; see the package comment.
	*indexed
	journal    *journal.Journal
	format     *layout.SavedFormat
	mover      *layout.Mover
	histories  *history.Table
	buffer     *writeback.Buffer
	slotWriter *slotwrite.Writer
	speed      *speed.Meter
	scrubber   *scrub.Tracker

	batch        int // blocks that are written back together
	prefetches   chan prefetch
	readingAhead chan struct{} // holds a token for each ReadAhead that is using the disk

	loss       lossRecord
	compactor  compactor
	conversion conversion
	reclaiming sync.Mutex // held by Reclaim

	// While stable is held for reading, no block is overwritten in place. Writers never wait for it.
	stable sync.RWMutex

	// applying is held while a record is applied and while a checkpoint captures the state. It
	// guards the fields below. It is acquired before the locks of the index and the histories.
	applying     sync.Mutex
	applied      journal.Position // end of the last applied record
	appliedBatch uint64
	gathering    bool // the open batch has blocks that compaction wants adjacent
	replaced     int  // slots that whole-part writes have replaced since the last checkpoint
	slotWrites   int  // slots written since then
	smallWrites  int  // other writes than of whole parts since then
	displaced    int  // blocks that small writes have replaced out of place since then
	addrs        []blockspace.Addr

	capturing atomic.Bool  // a checkpoint is about to start the write-back of the open batch
	patient   atomic.Bool  // the checkpoint need not hurry the write-back; see awaitWriteBack
	urgent    atomic.Bool  // a deletion, flatten or compaction awaits a checkpoint to free space
	busy      atomic.Bool  // there were small writes since the last call of canFreeSpace
	unsaved   atomic.Int64 // records applied since the last checkpoint
	spares    atomic.Int32 // free slots that may stay allocated, as of the last trim

	checkpointBytes atomic.Int64  // Options.CheckpointBytes, or less; see limitBacklog
	size            atomic.Uint64 // see Usage.Size

	checkpoints   meter.Durations
	checkpointing chan struct{} // holds a token while a checkpoint runs
	due           chan struct{} // holds a token when a checkpoint is due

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
	slotWrites := s.slotWriter.ClaimEntries(entries)
	var applied <-chan struct{}
	if slotWrites != nil {
		done, applied = slotwrite.Signaling(done)
	}
	if err := s.journal.Append(ctx, entries, slotWrites, done); err != nil {
		s.slotWriter.ReleaseEntries(slotWrites)
		return err
	}
	s.speed.Appended()
	for i := range entries {
		s.prefetch(&entries[i].Op)
	}
	if slotWrites != nil {
		s.slotWriter.StartEntries(applied, entries, slotWrites)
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
	s.histories.Commit(copyset, lsn)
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
