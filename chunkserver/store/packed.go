package store

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/internal/writeback"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// packed is the engine of directory format 7. It stores all blocks in one data space, and packs
// small writes into it in batches.
type packed struct {
	*Store
	db          *meta
	data, pages *blockspace.Space
	index       *index.Table
	buffer      *writeback.Buffer
	batch       int // blocks that are written back together
	prefetches  chan prefetch

	// While stable is held for reading, no block is overwritten in place. Writers never wait for it.
	stable sync.RWMutex

	// applying guards these.
	gathering  bool // the open batch has blocks that compaction wants adjacent
	replaced   int  // slots that whole-part writes have replaced since the last checkpoint
	slotWrites int  // slots written since then
	displaced  int  // blocks that small writes have replaced out of place since then
	addrs      []blockspace.Addr

	urgent      atomic.Bool // a deletion, flatten or compaction awaits a checkpoint to free space
	smallWrites atomic.Bool // since the last checkpoint
	busy        atomic.Bool // there were small writes since the last call of hasNeedless

	compactedBlocks atomic.Uint64 // since Open

	spares atomic.Int32 // free slots that may stay allocated, as of the last trim

	reclaiming sync.Mutex // held by Reclaim

	compacting   sync.Mutex
	compacted    [2]chunk.Ref // the last candidate of each index.List; guarded by compacting
	lastingHoles int64        // see wasteful; guarded by compacting
	hurried      atomic.Int32 // calls of Compact in progress, which lift the rate limit
}

const (
	indexFile = "index"
	// maxBatchBytes bounds a write-back batch. No record is applied while its blocks are placed.
	maxBatchBytes = 8 << 20
	// maxDirtyBytes is the memory of unsaved index records at which a checkpoint is due.
	maxDirtyBytes = 96 << 20
	// maxTxBytes is the same for the database pages that the checkpoint rewrites.
	maxTxBytes = 48 << 20
)

// openPacked opens the files of format 7. If create is set, it starts an empty index.
func openPacked(s *Store, create, readOnly bool) (_ *packed, err error) {
	e := &packed{
		Store: s, prefetches: make(chan prefetch, maxPrefetches),
		batch: int(min(maxBatchBytes, s.opts.CacheBytes/16) / chunk.BlockSize),
	}
	if readOnly {
		e.batch = math.MaxInt
	}
	if !create {
		if err := requireFile(s.fs, indexDBFile); err != nil {
			return nil, err
		}
	}
	e.db, err = openMeta(s.fs, indexDBFile, s.format.store, readOnly)
	if errors.Is(err, ErrDamaged) && !readOnly {
		return nil, needsRebuild(err)
	} else if err != nil {
		return nil, err
	}
	if !readOnly {
		e.db.db.Corrupt = needsRebuild
	}
	if e.pages, err = blockspace.Open(s.fs, indexFile, e.db.db, create, s.log); err != nil {
		return nil, errors.Join(err, e.db.close())
	}
	if e.data, err = blockspace.Open(s.fs, files.SlotFile, e.db.db, create, s.log); err != nil {
		return nil, errors.Join(err, e.pages.Close(), e.db.close())
	}
	e.index = index.New(e.db.db, e.data, e.pages, e.probe, s.opts.CacheBytes/2) // the garbage collector needs the rest
	e.index.Corrupt = func(ref chunk.Ref) { s.record(corruptPage(ref)) }
	e.buffer = writeback.New(e.data.Files)
	return e, nil
}

func (e *packed) probe() error { return probeDisk(e.fs) }

// probeDisk reads from the disk, to show whether it is reachable.
func probeDisk(dir vfs.FS) error {
	file, err := dir.Open(formatFile)
	if err != nil {
		return err
	}
	defer file.Close()
	file.Uncache(0, 0) // the whole file
	return file.ReadAt(make([]byte, formatLen), 0)
}

// startHelpers starts the goroutines that end when the store closes.
func (e *packed) startHelpers() {
	e.helpers.Go(e.runSalvage)
	for range prefetchers {
		e.helpers.Go(e.runPrefetches)
	}
	if e.opts.CheckpointBytes >= 0 {
		e.helpers.Go(e.runCompaction)
	}
}

func (e *packed) release() {}

func (e *packed) close() error {
	_ = e.buffer.Wait() // the journal has the data of a failed write-back
	return errors.Join(e.data.Close(), e.pages.Close(), e.db.close())
}

func (e *packed) restore(*capture) error { return e.index.Restore() }

// recover reads the journal twice. Replay writes back, and must not allocate the blocks in which a
// later record already has its data.
func (e *packed) recover(saved *capture, replay func() error) error {
	_, err := e.newJournal().Replay(saved.start(), func(r *journal.Record, _ bool) error {
		for _, slot := range r.Slots {
			e.data.Hold(slot, allBlocks)
		}
		for _, a := range r.Placed {
			e.data.Hold(blockspace.Addr(a).Slot(), 1<<(a%chunk.PartBlocks))
		}
		return nil
	})
	if err != nil {
		return err
	}
	for name, space := range map[string]*blockspace.Space{files.SlotFile: e.data, indexFile: e.pages} {
		if space.Truncated() {
			e.log.Error("slot file is truncated; scrubbing to find the lost blocks", "file", name)
			e.scrubber.damage.suspect = true
		}
	}
	if _, err := e.measure(); err != nil {
		return err
	}
	if e.data.Tight() { // replay needs the space that the crash left allocated
		if err := e.trim(func() bool { return true }); err != nil {
			return err
		}
	}
	return cmp.Or(replay(), e.resumeConversion())
}

func (e *packed) claim(n int) []slots.ID { return e.data.Claim(n) }

func (e *packed) unclaim(in []slots.ID) {
	for _, slot := range in {
		e.data.Release(slot, allBlocks)
	}
}

func (e *packed) WriteSlots(in []slots.ID, data []byte) error { return e.data.WriteSlots(in, data) }
func (e *packed) ReadSlots(in []slots.ID) ([]byte, error)     { return e.data.ReadSlots(in) }

func (e *packed) checkpoint(last bool) error {
	if err := e.buffer.Wait(); err != nil { // or writeBack would wait with applying held
		return fmt.Errorf("write back: %w", err)
	}
	backlog := e.journal.Backlog()
	e.applying.Lock()
	if err := e.writeBack(); err != nil {
		e.applying.Unlock()
		return err
	}
	c, changes := e.capture(last, false), e.index.Capture()
	e.replaced, e.slotWrites, e.displaced = 0, 0, 0
	e.urgent.Store(false)
	e.smallWrites.Store(false)
	e.applying.Unlock()

	changes.Pinned = c.sent
	c.saveLayers = func(tx *bbolt.Tx) error { return e.index.Save(tx, changes) }
	if err := e.buffer.Wait(); err != nil {
		return err
	}
	if err := e.data.Sync(); err != nil {
		return err
	}
	if err := e.index.WritePages(changes); err != nil {
		return err
	}
	if err := e.commit(c, backlog, func() { e.index.Saved(changes) }); err != nil {
		return err
	}
	began := time.Now()
	more := func() bool {
		select {
		case <-e.stop:
		default:
			if len(e.due) == 0 && !e.overdue() {
				return true
			}
		}
		return time.Since(began) < freeingSlice
	}
	if err := e.trim(more); err != nil || !changes.Empty() || !e.pages.Porous() {
		return err
	}
	// A large checkpoint leaves as many holes in the index as it wrote pages. The next would fill
	// them, but the store is idle.
	return e.pages.PunchHoles(more)
}

// update runs a transaction other than a checkpoint. A failure stops the store.
func (e *packed) update(fn func(*bbolt.Tx) error) error {
	return e.failOn(e.saving(func() error { return e.db.db.Update(fn) }))
}

// trim returns free slots to the file system while more reports true.
func (e *packed) trim(more func() bool) error {
	space, err := e.measure()
	if err != nil {
		return err
	}
	spares := sparesFor(space)
	e.spares.Store(int32(spares))
	return errors.Join(e.data.Trim(spares, more), e.pages.Trim(0, more))
}

func (e *packed) pressure() (due, full bool) {
	stats := e.index.Stats()
	load := max(float64(stats.DirtyBytes)/maxDirtyBytes, float64(stats.TxBytes)/maxTxBytes)
	if e.data.Tight() { // the reserve files alone must suffice for the checkpoint
		load = max(load, float64(stats.SaveBytes)/float64(max(e.opts.ReserveBytes/reserveShare/4, 1<<20)))
	}
	return load > 1, load > 2
}

func (e *packed) hasNeedless(ticks int) bool {
	busy := e.busy.Swap(false)
	if e.urgent.Load() {
		return true
	} else if busy && ticks < slotFreeTicks && !e.data.Tight() {
		return false
	}
	return e.index.Stats().Freeing || e.data.Untrimmed() || e.pages.Untrimmed() || !busy && e.pages.Porous()
}

func (e *packed) usage() engineUsage {
	stats := e.index.Stats()
	return engineUsage{
		stored:    uint64(stats.Blocks) * chunk.BlockSize,
		used:      uint64(max(0, stats.Blocks-e.data.Usage().Shared)) * chunk.BlockSize,
		unwritten: uint64(e.buffer.Bytes() + stats.SaveBytes),
	}
}

// capacity returns the space for data, given the bytes that the file system and the reserve files
// have. Holes count as long as half of the reserve is left for the index and the journal.
func (e *packed) capacity(free uint64) uint64 {
	tight := free < uint64(e.opts.ReserveBytes)+e.load().Bytes+chunk.MaxOp
	e.data.SetTight(tight)
	e.pages.SetTight(tight)
	if free >= uint64(e.opts.ReserveBytes/2) {
		free += uint64(e.data.Usage().Holes) * chunk.BlockSize
	}
	return free
}

// measure returns the file system's usage, and tells the allocators whether it is short of space.
func (e *packed) measure() (vfs.Space, error) {
	space, err := e.fs.Space()
	if err == nil {
		e.capacity(space.Free.With(e.reserve.Room()).Bytes)
	}
	return space, err
}

// stopOnCorruption makes corruption in the database stop the store. It must precede concurrent use.
func (e *packed) stopOnCorruption() {
	e.db.db.Corrupt = func(err error) error { return e.failOn(needsRebuild(err)) }
}
