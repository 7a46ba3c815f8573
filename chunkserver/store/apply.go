package store

import (
	"errors"
	"fmt"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
)

// process runs the journal, applying each durable record, until the journal is closed and drained.
// Nothing is written after an error.
func (s *Store) process() {
	s.journal.Run(journal.Duties{
		Ready:    s.ready,
		Execute:  func(r *journal.Record) error { return stopped(s.applyDurable(r)) },
		Executed: s.considerCheckpoint,
		Fail:     s.fail,
	})
}

// ready returns an error if the next batch must not be journaled. A batch that grows the store
// needs space to be applied: a journaled record that cannot be applied would prevent the store from
// reopening. This happens only if other programs fill the disk and writes keep arriving although
// Admit rejects them.
func (s *Store) ready(grows bool) error {
	if err := s.failure(); err != nil || !grows {
		return err
	}
	held, load := s.reserve.Room(), s.load()
	if held.Bytes > load.Bytes && held.Files > load.Files {
		return nil // the reserve suffices, however full the disk is
	}
	space, err := s.fs.Space()
	if err != nil {
		return err
	}
	left := space.Free.With(held).Without(load)
	if left.Bytes == 0 || left.Files == 0 {
		return fmt.Errorf("%w, and the reserve is exhausted", unix.ENOSPC)
	}
	return nil
}

// applyDurable applies a durable record, unless the store has failed.
func (s *Store) applyDurable(r *journal.Record) error {
	if err := s.failure(); err != nil {
		return err
	}
	s.applying.Lock()
	defer s.applying.Unlock()
	err := s.apply(r)
	if err != nil && !errors.Is(err, ErrNotReady) {
		s.fail(err)
	}
	return err
}

// apply applies a record, either when it becomes durable or during replay. ErrNotReady means that
// the record's precondition does not hold and no layer was changed. applying must be held.
func (s *Store) apply(r *journal.Record) error {
	var err error
	switch {
	case r.Op != nil:
		if err = s.execute(r, layer.Stamp{Copyset: r.Copyset, LSN: r.LSN}); err != nil {
			return fmt.Errorf("%v of chunk %v, entry %d of copyset %d: %w", r.Op.Kind, r.Op.Ref, r.LSN, r.Copyset, err)
		}
	case r.Copied != nil:
		// The copy reflects every operation up to this point.
		by := layer.Stamp{Copyset: r.Copyset, LSN: s.histories.end(r.Copyset) + 1}
		if err = s.replace(r.Copied, by); err != nil && !errors.Is(err, ErrNotReady) {
			return fmt.Errorf("copy of %v, of copyset %d: %w", r.Copied.Part, r.Copyset, err)
		}
	case r.Kind == journal.KindDrop:
		if err = s.drop(r.Copyset); err != nil {
			return fmt.Errorf("drop copyset %d: %w", r.Copyset, err)
		}
	}
	s.histories.record(r)
	s.applied, s.appliedBatch = r.End(), r.Batch
	return err
}

func (s *Store) execute(r *journal.Record, by layer.Stamp) error {
	op := r.Op
	switch op.Kind {
	case chunk.OpWrite:
		if r.Slots != nil {
			return s.applySlotWrite(op, r.Slots, by)
		}
		return s.write(op, by)
	case chunk.OpZero:
		return s.zero(op, by)
	case chunk.OpPurge:
		return s.purge(op, by)
	case chunk.OpFlatten:
		return s.flatten(op, by)
	case chunk.OpFence:
		return nil // a fence only records its token
	}
	return fmt.Errorf("%w: operation of unknown kind %d", chunk.ErrInvalid, op.Kind)
}

// blocks converts a byte range to blocks.
func blocks(off, n uint32) (first, count int) {
	return int(off / chunk.BlockSize), int(n / chunk.BlockSize)
}

// lock locks all chunks with the given index, so that layer files and their metadata change
// together, and returns the locked mutex. Readers take it only to reread a block whose checksum did
// not match.
func (s *Store) lock(index uint32) *sync.Mutex {
	mu := &s.changing[index%uint32(len(s.changing))]
	mu.Lock()
	return mu
}

// write stores blocks in the layer's file, then updates the metadata. A reader in between sees a
// checksum mismatch and rereads under the lock.
func (s *Store) write(op *chunk.Op, by layer.Stamp) error {
	id := chunk.LayerID{Ref: op.Ref, Seq: op.Token.Seq}
	defer s.lock(op.Ref.Index).Unlock()
	file, err := s.files.Writing(id) // under the lock, or a checkpoint could still delete the file
	if err != nil {
		return err
	}
	defer s.files.Wrote(file)
	first, _ := blocks(op.Off, op.Len)
	if err := file.Write(op.Data, first); err != nil {
		return err
	}
	if err := s.layers.Write(id, by, first, op.Sums); err != nil {
		return err
	}
	for i := first / chunk.PartBlocks; i*chunk.PartBlocks < first+len(op.Sums); i++ {
		if err := s.evacuate(id, by, i, file); err != nil {
			return err
		}
	}
	return nil
}

// zero marks blocks as zero. The layer's previous data is freed after the next checkpoint.
func (s *Store) zero(op *chunk.Op, by layer.Stamp) error {
	defer s.lock(op.Ref.Index).Unlock()
	first, n := blocks(op.Off, op.Len)
	return s.layers.Zero(chunk.LayerID{Ref: op.Ref, Seq: op.Token.Seq}, by, first, n)
}

func (s *Store) purge(op *chunk.Op, by layer.Stamp) error {
	defer s.lock(op.Ref.Index).Unlock()
	return s.layers.Purge(op, by)
}

// drop empties all layers of a copyset.
func (s *Store) drop(copyset chunk.CopysetID) error {
	for after := (chunk.Ref{}); ; {
		refs, err := s.layers.ChunksOf(copyset, after, 1024)
		if err != nil || len(refs) == 0 {
			return err
		}
		for _, ref := range refs {
			if err := s.clear(ref); err != nil {
				return err
			}
		}
		after = refs[len(refs)-1]
	}
}

func (s *Store) clear(ref chunk.Ref) error {
	defer s.lock(ref.Index).Unlock()
	return s.layers.Clear(ref)
}
