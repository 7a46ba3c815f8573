package store

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/metadb"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A store whose journal was lost or rolled back has the index of an earlier moment. That index is intact, and no
// block of it was reused, because a block is freed only after a checkpoint has saved its last reference's removal.
// But the lost writes may have overwritten blocks in place, and those no longer match their checksums.
//
// A hole in the journal counts as a rollback to the last record before it. So does a rebuild of index.db that cannot
// restore the last checkpoint exactly, but then no replica stays trusted (rebuild.go).
//
// The store recovers in four steps. Each is recorded in index.db, so a restart continues the recovery.
//
//  1. Open gives every replica a gap ([chunk.GapAtEnd]). The replica stays trusted up to its commit point.
//  2. The caller lists the copysets that the store may have joined meanwhile, and those get a gap too
//     ([Store.CompleteLoss]).
//  3. A resync ends each gap. It reads every part that the primary has changed since the commit point, so it replaces
//     the blocks that committed writes have overwritten, even if the primary's have their old content again.
//  4. The store scrubs each replica whose gap has ended. That finds the blocks of writes that were never
//     committed, of which no replica has a record. Another replica repairs them.

// lossRecord holds the saved progress of that recovery.
type lossRecord struct {
	replayed metadb.Devices // the device that had the journal at Open

	saving sync.Mutex // held during a change; acquired before mu

	mu        sync.Mutex
	saved     metadb.Loss
	forgetful metadb.Devices // those that any record has named since Open

	scrubDue chan struct{} // signals that saved has new unscrubbed replicas
}

func (r *lossRecord) get() metadb.Loss {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.saved
}

func (r *lossRecord) set(saved metadb.Loss) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.saved = saved
}

func (r *lossRecord) blame(devices metadb.Devices) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forgetful |= devices
}

// changeLoss durably changes the progress of the recovery.
func (s *Store) changeLoss(change func(*metadb.Loss)) error {
	s.loss.saving.Lock()
	defer s.loss.saving.Unlock()
	next := s.loss.get()
	change(&next)
	s.loss.blame(next.Forgetful)
	if !next.Incomplete() {
		next = metadb.Loss{} // the next process must not blame a device again
	}
	if next.Incomplete() { // first, so that an earlier version never opens a store that is recovering
		if err := s.format.SetRecovering(true); err != nil {
			return err
		}
	}
	if err := s.saving(func() error { return s.meta.SaveLoss(next) }); err != nil {
		return err
	}
	s.loss.set(next)
	return s.applyLoss()
}

// applyLoss makes the format file and the journal follow the saved progress.
func (s *Store) applyLoss() error {
	incomplete := s.loss.get().Incomplete()
	if err := s.format.SetRecovering(incomplete); err != nil || incomplete {
		return err
	}
	return s.journal.FreeAbandoned()
}

// resumeLoss completes a call of changeLoss that a crash has interrupted, or a change that a rebuild has saved.
func (s *Store) resumeLoss() error {
	if s.loss.get().Forgetful != 0 {
		return s.changeLoss(func(*metadb.Loss) {})
	}
	return s.applyLoss()
}

// Forgetful reports whether the store's drive and its journal device are known to have lost flushed writes. The store
// remembers that until its first restart after the recovery.
func (s *Store) Forgetful() (drive, journalDevice bool) {
	s.loss.mu.Lock()
	defer s.loss.mu.Unlock()
	return s.loss.forgetful&metadb.Drive != 0, s.loss.forgetful&metadb.JournalDevice != 0
}

// RecordRollback durably records that the journal lacked acknowledged records when the store was opened. The store
// cannot detect that itself, because a journal that was rolled back looks like a torn one. The caller must then stop
// using the store. The next Open treats the journal as lost after its last record.
func (s *Store) RecordRollback() error {
	if err := s.Err(); err != nil {
		return err
	}
	return s.failOn(s.markRollback())
}

// markRollback durably records that the journal has lost records, and blames the device from which it was replayed.
func (s *Store) markRollback() error {
	return s.changeLoss(func(l *metadb.Loss) {
		l.Unmarked = true
		l.Forgetful |= s.loss.replayed
	})
}

// ScrubAfterLoss starts step 4 for all replicas, because the drive that also holds the journal has lost flushed writes.
// It may have lost them out of order, so any block may fail its checksum. A resync reads only the parts that have changed.
func (s *Store) ScrubAfterLoss() error {
	if err := s.Err(); err != nil {
		return err
	}
	var withData []chunk.CopysetID
	for _, state := range s.histories.States() {
		if state.Last > 0 {
			withData = append(withData, state.Copyset)
		}
	}
	if err := s.changeLoss(func(l *metadb.Loss) { l.Unscrubbed, l.Forgetful = withData, l.Forgetful|metadb.Drive }); err != nil {
		return s.failOn(err)
	}

	select {
	case s.loss.scrubDue <- struct{}{}:
	default:
	}
	return nil
}

// recordJournalLoss executes step 1 in memory. Call it after the replay, and saveGaps after it. It is idempotent.
func (s *Store) recordJournalLoss() error {
	if s.loss.get().Inexact {
		all := make(map[chunk.CopysetID]bool)
		for _, state := range s.histories.States() {
			all[state.Copyset] = true
		}
		s.histories.MarkGaps(all)
	}

	withData := s.histories.TruncateAll()
	s.log.Warn("journal records are lost: all replicas need a resync and a scrub", "replicas", len(withData))
	return s.changeLoss(func(l *metadb.Loss) { l.Unmarked, l.Unlisted, l.Unscrubbed = true, true, withData })
}

// saveGaps completes step 1, if that is in progress. No other goroutine may be running.
func (s *Store) saveGaps() error {
	if !s.loss.get().Unmarked {
		return nil
	}
	if err := s.checkpoint(false); err != nil {
		return err
	}
	return s.changeLoss(func(l *metadb.Loss) { l.Unmarked, l.Inexact = false, false })
}

// LossIncomplete reports whether the store has lost its journal, and may have replicas that [Store.Copysets] omits.
// The caller must then append nothing before it has called [Store.CompleteLoss].
func (s *Store) LossIncomplete() bool { return s.loss.get().Unlisted }

// CompleteLoss gives a gap to each copyset of which the store may have been a member when it lost its journal. It
// also promises the given epochs, in place of the lost promises. Its result replaces that of [Store.Copysets].
func (s *Store) CompleteLoss(ctx context.Context, epochs map[chunk.CopysetID]chunk.Epoch) ([]chunk.CopysetState, error) {
	if !s.LossIncomplete() {
		return nil, fmt.Errorf("%w: the store has no loss to complete", chunk.ErrInvalid)
	}
	s.histories.Renew(epochs)
	if err := s.Checkpoint(ctx); err != nil {
		return nil, err
	}
	if err := s.changeLoss(func(l *metadb.Loss) { l.Unlisted = false }); err != nil {
		return nil, s.failOn(err)
	}
	return s.histories.States(), nil
}

// Unscrubbed returns the ascending copysets whose replica has not been read in full since the store lost its journal.
// Any of their blocks may be unreadable. The caller must not modify the result.
func (s *Store) Unscrubbed() []chunk.CopysetID { return s.loss.get().Unscrubbed }

// A recoveryStep is what a replica waits for after the loss of the journal.
type recoveryStep uint8

const (
	recovered recoveryStep = iota
	awaitsResync
	awaitsScrub
)

// recoveryOf returns the step that the replica with a chunk waits for.
func (s *Store) recoveryOf(ref chunk.Ref) recoveryStep {
	unscrubbed := s.Unscrubbed()
	if len(unscrubbed) == 0 {
		return recovered
	}
	c, err := s.index.Lost(ref)
	switch {
	case err != nil, !slices.Contains(unscrubbed, c.Copyset):
		return recovered
	case s.histories.HasGap(c.Copyset):
		return awaitsResync
	}
	return awaitsScrub
}

// gapPause is the interval at which the store checks whether the gap of an unscrubbed replica has ended.
const gapPause = 250 * time.Millisecond

// runLossScrub executes step 4 whenever it is due, until the store stops.
func (s *Store) runLossScrub() {
	ctx := s.untilClosed()
	for {
		if len(s.Unscrubbed()) > 0 {
			s.scrubReplicas(ctx)
		}
		select {
		case <-s.loss.scrubDue:
		case <-ctx.Done():
			return
		}
	}
}

// scrubReplicas returns when all replicas are scrubbed or the store stops.
func (s *Store) scrubReplicas(ctx context.Context) {
	for pause := time.Duration(0); len(s.Unscrubbed()) > 0; {
		if sleep.For(ctx, pause) != nil {
			return
		}
		unscrubbed := s.Unscrubbed()
		next := slices.IndexFunc(unscrubbed, func(id chunk.CopysetID) bool { return !s.histories.HasGap(id) })
		if next < 0 {
			pause = gapPause
			continue
		}
		err := s.scrubReplica(ctx, unscrubbed[next])
		switch {
		case ctx.Err() != nil, s.failure() != nil:
			return
		case err != nil:
			s.log.Error("scrub interrupted", "copyset", unscrubbed[next], "err", err)
			pause = errorPause
		default:
			pause = 0
		}
	}
	s.log.Info("all replicas are resynced and scrubbed after the loss of the journal")
}

// scrubReplica verifies all blocks of a replica, and records that. It visits the chunks in ascending order, so it also
// reaches a clone to which a concurrent flatten gives an overwritten block.
func (s *Store) scrubReplica(ctx context.Context, id chunk.CopysetID) error {
	const batch = 256
	verified := newVerifiedBlocks(paceOfRecords(s.scrubber.PaceUrgent))
	for after := (chunk.Ref{}); ; {
		refs, err := s.index.ChunksOf(id, after, batch)
		if err != nil {
			return err
		}
		if len(refs) == 0 {
			break
		}
		for _, ref := range refs {
			if err := s.checkInPass(ctx, ref, verified, s.damage, s.scrubber.PaceUrgent); err != nil {
				return err
			}
		}
		after = refs[len(refs)-1]
	}
	if err := s.Checkpoint(ctx); err != nil { // saves the repairs, and the count of the blocks that are left
		return err
	}
	return s.failOn(s.changeLoss(func(l *metadb.Loss) {
		l.Unscrubbed = slices.DeleteFunc(slices.Clone(l.Unscrubbed), func(other chunk.CopysetID) bool { return other == id })
	}))
}
