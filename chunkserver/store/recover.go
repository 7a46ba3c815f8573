package store

import (
	"errors"
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/internal/metadb"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// recover replays the journal on top of the last checkpoint, and prepares the journal for writing.
func (s *Store) recover(saved *metadb.Checkpoint) error {
	loss, err := s.meta.LoadLoss()
	if err != nil {
		return err
	}
	s.loss.set(loss)
	s.loss.replayed = metadb.Drive
	if len(s.format.Get().Needs()) > 0 {
		s.loss.replayed = metadb.JournalDevice
	}

	if err := reviveSegments(s.fs, s.format.Get(), saved); err != nil {
		return err
	}
	pending, err := s.scanBacklog(saved)
	if err != nil {
		return err
	}
	s.checkLengths()
	if _, err := s.measure(); err != nil {
		return err
	}
	if s.data.Tight() { // replay needs the space that the crash left allocated
		if err := s.trim(func() bool { return true }); err != nil {
			return err
		}
	}
	var damage journalDamage
	found, err := s.replay(saved, pending, &damage)
	hole := errors.Is(err, journal.ErrHole)
	if hole {
		s.log.Error("the journal has a hole: continuing from the last record before it", "err", err)
		err = s.markRollback()
	}
	if err != nil {
		return err
	}
	s.log.Info("journal replayed", "records", found.Pending, "end", found.End)
	if s.format.Get().JournalLost() || s.loss.get().Unmarked {
		if err := s.recordJournalLoss(); err != nil {
			return err
		}
	}
	s.found = s.histories.States()
	ends := make(map[chunk.CopysetID]chunk.LSN)
	for i := range s.found {
		state := &s.found[i]
		if err := s.readTail(state, &damage); err != nil {
			return err
		}
		ends[state.Copyset] = state.Last
	}
	if saved.Journal.End != nil {
		if err := s.saving(s.meta.ForgetEnd); err != nil {
			return err
		}
	}
	if err := s.resumeJournal(ends, hole); err != nil {
		return err
	}
	if err := s.saveGaps(); err != nil {
		return err
	}
	return s.handleDamage(&damage)
}

// reviveSegments calls [journal.Revive] for a checkpoint whose journal is on the drive.
func reviveSegments(dir vfs.FS, f layout.Format, saved *metadb.Checkpoint) error {
	if f.JournalLost() || len(f.Needs()) > 0 {
		return nil
	}
	return journal.Revive(dir, saved.Journal.First)
}

// resumeJournal prepares the journal for writing. After a hole, the next checkpoint makes the store leave the old segments.
func (s *Store) resumeJournal(ends map[chunk.CopysetID]chunk.LSN, hole bool) (err error) {
	if !hole {
		return s.journal.Resume(ends)
	}
	s.applied, err = s.journal.ResumeAfterHole(ends)
	return err
}

// A backlog describes the records that a replay will apply.
type backlog struct {
	records int
	written map[chunk.Ref]uint64 // the parts that they write
	hole    bool                 // later records are lost
}

// endsBefore reports whether the replay must end before a record. A drive that has left a hole has probably also lost the
// pages of the corrupt records before it. The replicas need a resync anyway, and such a record would only replace an
// intact block with an unreadable one.
func (b backlog) endsBefore(r *journal.Record) bool {
	corrupt := r.Damage == journal.CorruptData || r.Damage == journal.CorruptPayload
	return b.hole && corrupt && !r.Kept()
}

// scanBacklog reads the journal before its replay. It holds the blocks in which records have their
// data, because replay writes back, and must not allocate those of a later record.
func (s *Store) scanBacklog(saved *metadb.Checkpoint) (backlog, error) {
	b := backlog{written: make(map[chunk.Ref]uint64)}
	scan, err := scanJournal(s.fs, s.mover.Devices(), s.format.Get(), saved, func(r *journal.Record) {
		b.records++
		if r.Op != nil && r.Op.Kind == chunk.OpWrite {
			b.written[r.Op.Ref] |= index.TouchedParts(r.Op)
		}
		for _, slot := range r.Slots {
			s.data.Hold(slot, allBlocks)
		}
		for _, a := range r.Placed {
			s.data.Hold(blockspace.Addr(a).Slot(), 1<<(a%chunk.PartBlocks))
		}
	})
	b.hole = scan.hole
	return b, err
}

// checkLengths makes the disk suspect if a file ends before its last block.
func (s *Store) checkLengths() {
	for name, space := range map[string]*blockspace.Space{files.SlotFile: s.data, layout.IndexFile: s.pages} {
		if space.Truncated() {
			s.log.Error("slot file is truncated; scrubbing to find the lost blocks", "file", name)
			s.scrubber.MarkSuspect()
		}
	}
}

// replay applies the journal, and adds its corruption to damage. After an error, the state reflects the
// records before the failure.
func (s *Store) replay(saved *metadb.Checkpoint, pending backlog, damage *journalDamage) (journal.Found, error) {
	s.applied, s.appliedBatch = saved.Journal.Saved, saved.Journal.Batch
	s.histories.Restore(saved.Copysets)
	defer s.histories.Trim()
	defer func() { s.histories.MarkGaps(damage.gaps) }()
	if err := s.index.Restore(); err != nil {
		return journal.Found{First: saved.Journal.First}, err
	}
	s.prefetchAll(pending.written)
	applied, reported := 0, 0
	return s.journal.Replay(saved.Journal, func(r *journal.Record, executed bool) error {
		if !executed && pending.endsBefore(r) {
			return fmt.Errorf("%w: %w", ErrDamaged, journal.ErrHole)
		}
		damage.addRecord(r, executed)
		if executed {
			s.histories.Retain(r)
			return nil
		}
		s.opts.Progress()
		applied++
		if percent := 100 * applied / max(applied, pending.records); percent != reported {
			reported = percent
			s.opts.Replayed(percent)
		}
		if err := s.apply(r); !errors.Is(err, chunk.ErrNotReady) {
			return err
		}
		return nil // the record was rejected the first time too
	})
}
