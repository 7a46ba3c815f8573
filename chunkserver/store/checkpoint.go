package store

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/internal/metadb"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
)

// A checkpoint advances the start of the journal. Crash safety depends on the order of its steps:
//
//  1. Capture the in-memory changes as of one journal position.
//  2. Write and sync the data, and the index pages that describe it.
//  3. Save the capture in one transaction. This is the commit point.
//  4. Free the segments before the new start.
//  5. Free the blocks and slots that were unreferenced at the capture.
//
// A crash before step 3 leaves the old state and a journal that continues from it. A crash after
// step 3 leaves obsolete segments and unreferenced slots, which the next Open frees.

// Checkpoint makes all applied records durable outside the journal, and frees the segments that are
// no longer needed. The store also takes checkpoints automatically.
func (s *Store) Checkpoint(ctx context.Context) error {
	if err := s.lockCheckpoint(ctx); err != nil {
		return err
	}
	defer s.unlockCheckpoint()
	if err := s.failure(); err != nil {
		return stopped(err)
	}
	err := s.keepTails()
	if err == nil {
		err = s.checkpoint(false)
	}
	if err != nil {
		s.fail(err)
	}
	return stopped(err)
}

// lockCheckpoint waits until no other checkpoint is in progress, and excludes new ones.
func (s *Store) lockCheckpoint(ctx context.Context) error {
	if len(s.checkpointing) > 0 {
		s.patient.Store(false)
	}
	select {
	case s.checkpointing <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("another checkpoint is in progress: %w", ctx.Err())
	}
}

// unlockCheckpoint undoes lockCheckpoint, and requests a checkpoint if one became due meanwhile.
func (s *Store) unlockCheckpoint() {
	<-s.checkpointing
	s.considerCheckpoint()
}

// checkpoint takes a checkpoint. last is true if the journal has ended. The caller must hold the
// checkpoint lock, unless no other goroutine is running.
func (s *Store) checkpoint(last bool) error {
	defer s.checkpoints.Since(time.Now())
	unchanged, err := s.saveCheckpoint(last)
	if err != nil {
		return err
	}
	if err := s.returnSpace(unchanged); err != nil {
		return err
	}
	if err := s.scrubber.Save(); err != nil {
		return err
	}
	s.fillReserve()
	return nil
}

// saveCheckpoint runs steps 1 to 4, and reports whether no chunk had changed.
func (s *Store) saveCheckpoint(last bool) (unchanged bool, err error) {
	segment := s.journal.Last()
	s.capturing.Store(true)
	if err := s.awaitWriteBack(); err != nil { // or writeBack would wait with applying held
		return false, fmt.Errorf("write back: %w", err)
	}
	backlog := s.journal.Backlog()
	c, changes, err := s.capture(last)
	if err != nil {
		return false, err
	}
	if err := s.awaitWriteBack(); err != nil {
		return false, err
	}
	if err := s.data.Sync(); err != nil {
		return false, err
	}
	if err := s.index.WritePages(changes); err != nil {
		return false, err
	}
	c.Witnesses = s.index.Witnesses(changes)
	saveIndex := func(tx *bbolt.Tx) error { return s.index.Save(tx, changes) }
	if err := s.saving(func() error { return s.meta.Save(c, saveIndex) }); err != nil {
		return false, err
	}
	if err := s.saving(s.meta.Confirm); err != nil {
		return false, err
	}
	s.index.Saved(changes)
	if err := s.journal.Release(c.Journal.First); err != nil {
		return false, err
	}
	s.journal.Checkpointed(backlog)
	s.cover(segment, c.Journal.First)
	s.log.Debug("checkpoint", "first segment", c.Journal.First)
	return changes.Empty(), nil
}

// cover ends the backlog of a journal device before a segment that a checkpoint has reached. first is the oldest segment
// that the checkpoint retains. Appends continue between keepTails and the capture, so the checkpoint can retain more
// than maxKept segments. The further ones remain backlog, because the device has no other files for them.
func (s *Store) cover(reached, first uint64) { s.mover.Cover(min(reached, first+maxKept)) }

// awaitWriteBack waits until the closed batch is written. A patient checkpoint lets the batch keep
// its pace for a while. Hurrying a hard disk slows its clients, and each replica would do that at
// another time.
func (s *Store) awaitWriteBack() error {
	const checks = 50
	done := s.buffer.Done()
	for i := 0; i < checks && s.patient.Load() && !s.overdue(); i++ {
		select {
		case <-time.After(s.opts.FreeEvery / checks):
		case <-done:
			return s.buffer.Wait()
		case <-s.stop:
			return s.buffer.Wait()
		}
	}
	return s.buffer.Wait()
}

// returnSpace runs step 5. It yields to the next checkpoint after freeingSlice.
func (s *Store) returnSpace(idle bool) error {
	began := time.Now()
	more := func() bool {
		select {
		case <-s.stop:
		default:
			if len(s.due) == 0 && !s.overdue() {
				return true
			}
		}
		return time.Since(began) < freeingSlice
	}
	if err := s.trim(more); err != nil || !idle || !s.pages.Porous() {
		return err
	}
	// A large checkpoint leaves as many holes in the index as it wrote pages. The next would fill
	// them, but the store is idle.
	return s.pages.PunchHoles(more)
}

// update runs a transaction other than a checkpoint. A failure stops the store.
func (s *Store) update(fn func(*bbolt.Tx) error) error {
	return s.failOn(s.saving(func() error { return s.meta.KV().Update(fn) }))
}

// saving runs a database update, and retries it with space from the reserve if the disk is full.
func (s *Store) saving(save func() error) error {
	err := save()
	for unwritten(err) && s.reserve.Yields(err) {
		err = save()
	}
	return err
}

// unwritten reports whether bbolt failed in a write rather than an fsync. That is safe to retry,
// because bbolt writes only to unused pages.
func unwritten(err error) bool {
	var failure *fs.PathError
	return errors.As(err, &failure) && failure.Op == "write"
}

// capture starts the write-back of all buffered blocks. It collects the changes of the index, the state
// of the journal and the histories and, if last is true, the end of the journal.
func (s *Store) capture(last bool) (*metadb.Checkpoint, *index.Capture, error) {
	s.applying.Lock()
	defer s.applying.Unlock()
	s.capturing.Store(false)
	if err := s.writeBack(); err != nil {
		return nil, nil, err
	}
	select {
	case <-s.due: // this checkpoint satisfies all requests so far
	default:
	}
	histories := s.histories.Capture()
	c := &metadb.Checkpoint{
		Journal:  journal.Start{First: histories.FirstSegment(s.applied), Saved: s.applied, Batch: s.appliedBatch},
		Copysets: histories.Copysets,
		Count:    histories.Count,
		Scrub:    s.scrubber.State().Position(),
	}
	if last {
		c.Journal.End = s.journal.End(histories.Tails)
	}
	changes := s.index.Capture()
	changes.Pinned = histories.Pinned
	s.replaced, s.slotWrites, s.smallWrites, s.displaced = 0, 0, 0, 0
	s.unsaved.Store(0)
	s.urgent.Store(false)
	return c, changes, nil
}

// considerCheckpoint requests a checkpoint if one is due, and blocks appends while the backlog
// exceeds maxBacklog. Call it whenever either may have changed.
func (s *Store) considerCheckpoint() {
	if s.opts.CheckpointBytes < 0 {
		return
	}
	s.journal.HoldIf(func() bool {
		_, full := s.pressure()
		return full || s.journal.Backlog() > s.maxBacklog()
	})
	if len(s.checkpointing) > 0 {
		return // the running checkpoint may cover the backlog
	}
	if s.overdue() {
		s.demandCheckpoint()
	}
}

// overdue reports whether the backlog or the unsaved state calls for a checkpoint.
func (s *Store) overdue() bool {
	due, _ := s.pressure()
	return s.opts.CheckpointBytes >= 0 && (due || s.journal.Backlog() > s.checkpointBytes.Load())
}

const (
	// maxDirtyBytes is the memory of unsaved index records at which a checkpoint is due.
	maxDirtyBytes = 96 << 20
	// baseTxBytes is the same for the database pages that the checkpoint rewrites, without extraTxBytes.
	baseTxBytes = 48 << 20
)

// extraTxBytes returns the part of a large cache that checkpoints use for database pages. In a large store
// each random write changes another chunk, and only a long interval lets those chunks share pages. The
// pages must also fit in the reserved disk space.
func (o *Options) extraTxBytes() int64 {
	return max(0, min(o.cacheBytes()/8, o.ReserveBytes/4)-baseTxBytes)
}

// pressure reports whether the unsaved state calls for a checkpoint, and whether appends must wait for
// it.
func (s *Store) pressure() (due, full bool) {
	stats := s.index.Stats()
	maxTxBytes := int64(baseTxBytes)
	if !buffer.Scarce() {
		maxTxBytes += s.opts.extraTxBytes()
	}
	load := max(float64(stats.DirtyBytes)/maxDirtyBytes, float64(stats.TxBytes)/float64(maxTxBytes))
	if s.data.Tight() { // the reserve files alone must suffice for the checkpoint
		load = max(load, float64(stats.SaveBytes)/float64(max(s.opts.ReserveBytes/reserveShare/4, 1<<20)))
	}
	due, full = s.mover.DeviceLoad()
	return due || load > 1, full || load > 2
}

// canFreeSpace reports whether a checkpoint would free space. ticks counts the periods of
// Options.FreeEvery since the last one.
func (s *Store) canFreeSpace(ticks int) bool {
	busy := s.busy.Swap(false)
	if s.urgent.Load() {
		return true
	} else if busy && ticks < slotFreeTicks && !s.data.Tight() {
		return false
	}
	return s.index.Stats().Freeing || s.data.Untrimmed() || s.pages.Untrimmed() || !busy && s.pages.Porous()
}

const (
	// maxReplayTime is the estimated duration of a replay at which a checkpoint is due.
	maxReplayTime = 10 * time.Second
	// maxIdleRecords is the number of records that an idle store leaves to a replay.
	maxIdleRecords = 1000
)

// muchToReplay reports whether a checkpoint should shorten the replay after a crash. Checking once
// per Options.FreeEvery suffices: write-back throttles the clients, so a replay repeats the writes of
// one period in about that time.
func (s *Store) muchToReplay(idle bool) bool {
	records := s.unsaved.Load()
	return s.speed.Drive().ReplayTime(records) > maxReplayTime || idle && records > maxIdleRecords
}

// exposedTicks is the number of periods of Options.FreeEvery after which the records on a journal device are due for
// a checkpoint. With one more period and the checkpoint itself, that takes less than a minute.
const exposedTicks = 5

// longExposed reports whether a checkpoint should limit what the loss of a journal device would cost. began is the
// start of the last one.
func (s *Store) longExposed(began time.Time) bool {
	return s.journal.OnDevice() && s.unsaved.Load() > 0 && time.Since(began) >= exposedTicks*s.opts.FreeEvery
}

// demandCheckpoint requests a checkpoint without waiting for it.
func (s *Store) demandCheckpoint() {
	if s.opts.CheckpointBytes < 0 {
		return
	}
	select {
	case s.due <- struct{}{}:
	default:
	}
}

// maxBacklog is the backlog, in bytes, at which appends wait for a checkpoint.
func (s *Store) maxBacklog() int64 { return 2 * s.checkpointBytes.Load() }

// runCheckpoints takes checkpoints on request, and periodically while there is space to free or
// much to replay. It also refills the reserve, and measures the drive.
func (s *Store) runCheckpoints() {
	tick := time.NewTicker(s.opts.FreeEvery)
	defer tick.Stop()
	written := s.journal.Written() // at the last tick
	began := time.Now()            // of the last checkpoint
	for ticks := 1; ; ticks++ {
		s.index.SetCacheLimit(s.opts.indexCacheBytes())
		select {
		case <-s.stop:
			return
		case <-tick.C:
			s.fillReserve() // other programs may have freed space
			s.measureSize()
			idle := written == s.journal.Written()
			written = s.journal.Written()
			if s.opts.CheckpointBytes < 0 {
				continue
			}
			if !s.canFreeSpace(ticks) && !s.muchToReplay(idle) && !s.longExposed(began) {
				continue
			}
			s.patient.Store(!idle && s.speed.Drive().Seeks() && !s.data.Tight())
		case <-s.due:
			tick.Reset(s.opts.FreeEvery) // or a periodic checkpoint could follow at once
			s.measureSize()
		}
		ticks, began = 0, time.Now()
		if err := s.Checkpoint(context.Background()); err != nil {
			return
		}
		s.patient.Store(false)
	}
}

// slotFreeTicks is how many FreeEvery ticks unreferenced slots wait for a checkpoint during small
// writes. Small writes release slots continually, and each checkpoint slows them by syncing their
// data.
const slotFreeTicks = 12

// freeingSlice is how long freeing runs before it yields, so that it progresses even when
// checkpoints run back to back.
const freeingSlice = 250 * time.Millisecond
