package store

import (
	"context"
	"errors"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
)

// A corrupt index page costs the records of about a dozen parts. The store keeps running, and a call
// that needs such a record returns a LostError. The caller restores the parts with [Store.Install].

// LostError is an [ErrDamaged] that names a chunk with corrupt index records.
type LostError = index.LostError

func isLost(err error) bool {
	_, lost := errors.AsType[*LostError](err)
	return lost
}

// Lost describes the parts of a chunk whose index records are lost.
type Lost = index.Lost

// Incomplete returns the copysets that have lost records. Surveys list those parts as fresh, so a
// resync of this replica restores them.
func (s *Store) Incomplete() ([]chunk.CopysetID, error) {
	if err := s.Err(); err != nil {
		return nil, err
	}
	return s.index.Incomplete()
}

// IncompleteChunks returns, in order, up to limit chunks of a copyset that follow after and have lost
// records.
func (s *Store) IncompleteChunks(copyset chunk.CopysetID, after chunk.Ref, limit int) ([]chunk.Ref, error) {
	if err := s.Err(); err != nil {
		return nil, err
	}
	refs, err := s.index.LostIn(copyset, after, limit)
	return withoutShadows(refs), err
}

// Lost checks the index pages of a chunk, and returns its lost records.
func (s *Store) Lost(ref chunk.Ref) (Lost, error) {
	if err := s.Err(); err != nil {
		return Lost{}, err
	}
	err := s.index.Walk(ref, func(int, *index.Entry) error { return nil })
	if isLost(err) {
		err = s.salvage(ref)
	}
	if err != nil {
		return Lost{}, err
	}
	lost, err := s.index.Lost(ref)
	if err == nil && len(lost.Parts) == 0 {
		s.scrubber.MarkRepaired(chunk.LayerID{Ref: ref}, -1)
	}
	return lost, err
}

// Backdate lowers [Lost].At of a chunk's layers to those of another replica, after the caller has copied
// all that this replica knows of their lost entries. It skips layers whose At has changed since it was
// before. A crash may undo it.
func (s *Store) Backdate(ref chunk.Ref, before, other map[chunk.Seq]chunk.LSN) error {
	return s.change(func() error {
		return s.freeing(func() error { return s.index.Backdate(ref, before, other) })
	})
}

// salvage gives up the corrupt index pages of a chunk.
func (s *Store) salvage(ref chunk.Ref) error {
	return s.change(func() error {
		return s.freeing(func() error { return s.index.Salvage(ref) })
	})
}

// runSalvage salvages the chunks in which a read has found a corrupt page.
func (s *Store) runSalvage() {
	for {
		select {
		case <-s.stop:
			return
		case ref := <-s.index.Suspects():
			if lost, err := s.Lost(ref); err == nil && len(lost.Parts) > 0 { // the scrub retries after an error
				s.notify(corruptPage(ref))
			}
		}
	}
}

func corruptPage(ref chunk.Ref) Finding {
	return Finding{Ref: ref, Block: -1, Reason: "an index page is corrupt"}
}

// unknownSum is the checksum of a lost block in a [chunk.Copy] whose state the sender does not know.
// A whole replica keeps its own state of the block. Any other retains that state (retain.go), and its
// record becomes lost. Version 0.3.0 stores the block as corrupt instead.
const unknownSum = 0

// unknownBlocks returns the blocks of c that have unknownSum.
func unknownBlocks(c *chunk.Copy) (unknown uint64) {
	for j := range index.Each(c.Lost) {
		if lostSum(c, j) == unknownSum {
			unknown |= 1 << j
		}
	}
	return unknown
}

// lostSum returns the checksum of block j, which must be in c.Lost.
func lostSum(c *chunk.Copy, j int) uint32 { return c.LostSums[bits.OnesCount64(c.Lost&(1<<j-1))] }

// Reclaim frees the blocks of lost records, which no call can find any more. It reads the whole
// index, unless there are none. The store remains in use meanwhile.
func (s *Store) Reclaim(ctx context.Context) error {
	if !s.index.Leaking() {
		return s.Err()
	}
	s.reclaiming.Lock()
	defer s.reclaiming.Unlock()
	for s.index.Leaking() {
		if err := s.Checkpoint(ctx); err != nil {
			return err
		}
		if err := s.reclaim(ctx); err != nil {
			return err
		}
	}
	s.log.Info("freed the blocks of lost index records")
	return s.Checkpoint(ctx)
}

// reclaim makes one attempt. If it finds more corrupt pages, it salvages them and frees nothing.
func (s *Store) reclaim(ctx context.Context) error {
	var r *index.Reclaim
	err := s.betweenCheckpoints(ctx, func() error {
		r = s.index.BeginReclaim(s.update)
		return nil
	})
	if err != nil {
		return err
	}
	defer r.Close()
	complete := true
	for done := false; !done; {
		var corrupt []chunk.Ref
		err := s.betweenCheckpoints(ctx, func() (err error) {
			corrupt, done, err = r.Mark()
			return err
		})
		for _, ref := range corrupt {
			complete, err = false, errors.Join(err, s.salvage(ref))
		}
		if err != nil {
			return err
		}
	}
	for done := !complete; !done; {
		err := s.betweenCheckpoints(ctx, func() (err error) {
			done, err = r.Sweep()
			return err
		})
		if err != nil {
			return err
		}
		err = s.change(func() error {
			r.Free()
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// betweenCheckpoints calls fn while no checkpoint is in progress.
func (s *Store) betweenCheckpoints(ctx context.Context, fn func() error) error {
	if err := s.lockCheckpoint(ctx); err != nil {
		return err
	}
	defer s.unlockCheckpoint()
	if err := errors.Join(ctx.Err(), s.Err()); err != nil {
		return err
	}
	return fn()
}
