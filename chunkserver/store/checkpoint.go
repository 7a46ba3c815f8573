package store

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// A checkpoint lets the journal begin later. Its order is what crash safety
// rests on:
//
//  1. capture: collect what has changed in memory, as of one place in the journal
//  2. sync the files of layers, and the directories in which files were made
//  3. save the capture in one transaction: the commit point
//  4. free the segments before the new beginning
//  5. free the blocks and slots that were needless as of the capture (free.go)
//
// A crash before 3 leaves the old state and a journal that leads on from it;
// files may be newer than the database then, but replay writes all of that
// again. A crash after 3 leaves segments below the saved beginning, which the
// next Open frees, and needless blocks, which are saved as such.

// Checkpoint makes everything applied so far durable outside the journal and
// frees the segments that are then needless. The store does so by itself too.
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

// lockCheckpoint waits until no other checkpoint is under way.
func (s *Store) lockCheckpoint(ctx context.Context) error {
	select {
	case s.checkpointing <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("another checkpoint is under way: %w", ctx.Err())
	}
}

// unlockCheckpoint undoes lockCheckpoint, and requests a checkpoint if one became due meanwhile.
func (s *Store) unlockCheckpoint() {
	<-s.checkpointing
	s.considerCheckpoint()
}

// checkpoint takes one, the last one if nothing will be journaled any more. checkpointing must be held
// if somebody else could take one.
func (s *Store) checkpoint(last bool) error {
	defer s.checkpoints.Since(time.Now())
	backlog := s.journal.Backlog()
	c := s.capture(last)
	s.light.Store(s.files.Dirty() == 0)
	if err := s.files.Sync(); err != nil {
		return err
	}
	if err := s.saving(func() error { return s.meta.save(c) }); err != nil {
		return err
	}
	s.layers.Saved(c.layers)
	if err := s.journal.Release(c.first); err != nil {
		return err
	}
	s.journal.Checkpointed(backlog)
	s.log.Debug("checkpoint", "first segment", c.first)
	s.slots.Saved(c.layers.Left(), c.sent)
	if c.layers.Parted() {
		s.kept.Store(true)
	}
	if err := errors.Join(s.free(c.layers.Needless(), c.sent), s.emptySlots(), s.saveDamage()); err != nil {
		return err
	}
	s.fillReserve()
	return nil
}

// saving calls save, which changes the database. That may have to grow into the reserve.
func (s *Store) saving(save func() error) error {
	err := save()
	for unwritten(err) && s.reserve.Yields(err) {
		err = save()
	}
	return err
}

// unwritten reports whether bbolt has failed to write, and not to sync: what it writes are
// pages that are not in use yet.
func unwritten(err error) bool {
	var failure *fs.PathError
	return errors.As(err, &failure) && failure.Op == "write"
}

// capture collects what has changed, and the end of the journal if that is the last. Nothing is
// applied meanwhile.
func (s *Store) capture(last bool) *capture {
	s.applying.Lock()
	defer s.applying.Unlock()
	select {
	case <-s.due: // whoever has asked by now gets this one
	default:
	}
	c := &capture{applied: s.applied, batch: s.appliedBatch, layers: s.layers.Unsaved(), scrub: s.Scrub()}
	c.used = c.layers.Used
	// In this order: the journal must have what the database takes for uncommitted,
	// and more may be committed in between.
	c.first = s.histories.oldest(c.applied).Segment
	if last {
		c.end = s.journal.End(s.histories.before(math.MaxUint64))
	}
	c.copysets, c.sent = s.histories.capture()
	return c
}

// capture returns what is to be saved of the histories, and the slots from which entries may
// have to be sent again.
func (hs *histories) capture() (map[chunk.CopysetID]savedCopyset, map[slots.ID]struct{}) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	saved := make(map[chunk.CopysetID]savedCopyset, len(hs.byID))
	for id, h := range hs.byID {
		tokens := make(map[chunk.VolumeID]chunk.Token, len(h.changed))
		for volume := range h.changed {
			tokens[volume] = h.tokens[volume]
		}
		clear(h.changed)
		saved[id] = savedCopyset{h.promised, h.epoch, h.last, h.commit, h.whole, h.trusted, h.replaced, tokens}
		h.replaced = false
	}
	return saved, hs.sent()
}

// considerCheckpoint asks for a checkpoint if one is due, and has entries wait while
// the journal is far too long. It is called whenever that may have changed.
func (s *Store) considerCheckpoint() {
	if s.opts.CheckpointBytes < 0 {
		return
	}
	s.journal.HoldIf(func() bool { return s.journal.Backlog() > s.maxBacklog() })
	if len(s.checkpointing) > 0 {
		return // what is there may be what it deals with
	}
	if s.overdue() {
		s.demandCheckpoint()
	}
}

// overdue reports whether so much has been written that a checkpoint is due.
func (s *Store) overdue() bool {
	return s.opts.CheckpointBytes >= 0 && (s.journal.Backlog() > s.opts.CheckpointBytes || s.files.Dirty() > s.opts.OpenFiles/2)
}

// demandCheckpoint has a checkpoint taken soon.
func (s *Store) demandCheckpoint() {
	if s.opts.CheckpointBytes < 0 {
		return
	}
	select {
	case s.due <- struct{}{}:
	default:
	}
}

// maxBacklog bounds the journal, in bytes, when checkpoints are slow.
func (s *Store) maxBacklog() int64 { return 2 * s.opts.CheckpointBytes }

// runCheckpoints takes the checkpoints that are due: for what has been
// written, and, however little that is, for what has become needless. In between it looks after the reserve.
func (s *Store) runCheckpoints() {
	tick := time.NewTicker(s.opts.FreeEvery)
	defer tick.Stop()
	for ticks := 1; ; ticks++ {
		select {
		case <-s.stop:
			return
		case <-tick.C:
			s.fillReserve() // others may have given back what it lacked
			if !s.hasNeedless(ticks) {
				continue
			}
		case <-s.due:
		}
		ticks = 0
		if err := s.Checkpoint(context.Background()); err != nil {
			return
		}
	}
}

// patience is how many ticks slots wait, beside small writes, for the checkpoint that frees them. Those leave
// some again and again, and would be slowed down by it: it syncs the files that they have changed.
const patience = 12

// hasNeedless reports whether there is anything that a checkpoint would free, some ticks after the last one.
func (s *Store) hasNeedless(ticks int) bool {
	if s.opts.CheckpointBytes < 0 {
		return false
	}
	left := s.layers.Left() > 0 && (s.files.Dirty() == 0 || ticks >= patience)
	return left || s.layers.HasNeedless() || s.files.HasParted() || s.slots.HasNeedless() || s.kept.Load()
}

// restore turns what a checkpoint saved into histories.
func (hs *histories) restore(saved map[chunk.CopysetID]savedCopyset) {
	for id, c := range saved {
		h := hs.of(id)
		h.promised, h.epoch, h.last, h.commit = c.promised, c.epoch, c.last, c.commit
		h.whole, h.trusted = c.whole, c.trusted
		maps.Copy(h.tokens, c.tokens)
	}
}
