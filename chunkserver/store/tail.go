package store

import (
	"errors"
	"math"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/history"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
	"github.com/localsnap/localsnap/chunkserver/store/internal/metadb"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// Copysets returns the state of every known copyset as of Open, in order of ID. The caller owns the
// result. Later calls return nil, so that the tails do not stay in memory.
func (s *Store) Copysets() []chunk.CopysetState {
	s.foundMu.Lock()
	defer s.foundMu.Unlock()
	found := s.found
	s.found = nil
	return found
}

// readTail reads a copyset's tail from the journal into state, and adds its corruption to damage. No record
// may be applied meanwhile.
func (s *Store) readTail(state *chunk.CopysetState, damage *journalDamage) error {
	for lsn := state.Commit + 1; lsn <= state.Last; lsn++ {
		e, err := s.readKept(state.Copyset, lsn)
		if errors.Is(err, ErrDamaged) {
			damage.add("entry %d of copyset %d is unreadable, but was applied", lsn, state.Copyset)
			// The protocol needs the entry's epoch to check a member that lacks the next entry.
			e, state.Corrupt = chunk.Entry{Copyset: state.Copyset, LSN: lsn}, min(lsn+1, state.Last)
		} else if err != nil {
			return err
		}
		if damage.addBlocks(&e.Op) {
			damage.add("entry %d of copyset %d has corrupt data", lsn, state.Copyset)
			state.Corrupt = max(state.Corrupt, lsn)
		}
		state.Tail = append(state.Tail, e)
	}
	return nil
}

// readKept returns an entry of a history's tail with its data, which may be corrupt. It returns
// [ErrDamaged] if the journal has lost the entry.
func (s *Store) readKept(id chunk.CopysetID, lsn chunk.LSN) (chunk.Entry, error) {
	kept, found := s.histories.Find(id, lsn)
	if !found {
		return chunk.Entry{}, ErrDamaged
	}
	e, in, err := s.journal.Entry(kept.At)
	if err != nil || in == nil {
		return e, err
	}
	s.histories.Pin(id, lsn, in)
	read := func() (err error) {
		e.Op.Data, err = s.data.ReadSlots(in)
		return err
	}
	err = blockspace.Diagnose(read, func() error { return layout.ProbeDisk(s.fs) })
	if errors.Is(err, blockspace.ErrBadSector) {
		e.Op.Data, err = make([]byte, e.Op.Len), nil
	}
	return e, err
}

// maxKept is the number of segments that uncommitted entries may pin. Older entries are copied to
// the end of the journal.
const maxKept = 4

// keepTails copies the uncommitted entries that are more than maxKept segments old to the end of
// the journal, and waits until the copies are durable.
func (s *Store) keepTails() error {
	last := s.journal.Last()
	return s.keepTailsBefore(last - min(maxKept, last))
}

// keepTailsBefore is keepTails for the entries before a segment.
func (s *Store) keepTailsBefore(segment uint64) error {
	var readable []journal.Position
	for _, at := range s.histories.Before(segment) {
		if _, _, err := s.journal.Entry(at); errors.Is(err, ErrDamaged) {
			s.histories.Forget(at)
		} else {
			readable = append(readable, at)
		}
	}
	return s.journal.Keep(readable)
}

// A keepingFS ignores the requests with which a replay discards unused segments.
type keepingFS struct{ vfs.FS }

// keeping wraps a file system in a keepingFS, unless it is nil.
func keeping(dir vfs.FS) vfs.FS {
	if dir == nil {
		return nil
	}
	return keepingFS{dir}
}

func (keepingFS) Remove(string) error         { return nil }
func (keepingFS) Rename(string, string) error { return nil }

// A journalScan is the result of scanJournal.
type journalScan struct {
	pinned map[slots.ID]struct{} // the slots of the entries that were uncommitted at the checkpoint
	hole   bool
}

// scanJournal reads the journal of a checkpoint without changing anything, and fails if Open would.
// It passes the records that a replay would apply to pending.
func scanJournal(dir vfs.FS, ds layout.Devices, f layout.Format, saved *metadb.Checkpoint, pending func(*journal.Record)) (journalScan, error) {
	route := ds.Route(f)
	route.Old, route.New = keeping(route.Old), keeping(route.New)
	j, hs := journal.New(keeping(dir), f.Store, journal.Options{SegmentBytes: f.SegmentBytes, Route: route}), history.New()
	hs.Restore(saved.Copysets)
	_, err := j.Replay(saved.Journal, func(r *journal.Record, executed bool) error {
		if executed {
			hs.Retain(r)
		} else {
			pending(r)
		}
		return nil
	})
	hole := errors.Is(err, journal.ErrHole)
	if hole { // the store opens with the records before it
		err = nil
	}
	if needs := f.Needs(); len(needs) > 0 && errors.Is(err, ErrDamaged) {
		return journalScan{}, blame(needs[0], layout.Unfit, err)
	}
	if err != nil {
		return journalScan{}, err
	}
	hs.Trim()

	pinned := make(map[slots.ID]struct{})
	for _, at := range hs.Before(math.MaxUint64) {
		_, in, err := j.Entry(at)
		if err != nil && !errors.Is(err, ErrDamaged) {
			return journalScan{}, err
		}
		for _, slot := range in {
			pinned[slot] = struct{}{}
		}
	}
	return journalScan{pinned, hole}, nil
}
