package store

import (
	"errors"
	"io/fs"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// Freeing is the last step of a checkpoint. It can take minutes: a file that small writes have made
// lies in a thousand pieces, and a file system may tell the disk of each. Writes never wait for that:
//
//   - No lock that they need is held for more than one part.
//   - Freeing gives way to the next checkpoint, which goes on with it.

// freeingTurn is how long freeing goes on before it gives way. So it advances also while checkpoints
// follow each other.
const freeingTurn = 250 * time.Millisecond

// free frees blocks in files and slots that no durable metadata refers to any more, and the files
// of layers that are gone. What is in a file or slot that other layers have, too, is freed when
// they don't; what entries may have to be sent from, when they are committed.
func (s *Store) free(needless []chunk.LayerID, sent map[slots.ID]struct{}) error {
	again, began := s.kept.Swap(false), time.Now()
	if err := s.freeLayers(needless, sent, began); err != nil {
		return err
	}
	if !s.files.Parted() && !again {
		return nil
	}
	left, err := s.layers.Needless()
	if err != nil {
		return err
	}
	return s.freeLayers(left, sent, began)
}

// freeLayers frees what is needless of some layers, and records of which all is free.
func (s *Store) freeLayers(ids []chunk.LayerID, sent map[slots.ID]struct{}, began time.Time) error {
	var freed []chunk.LayerID
	for i, id := range ids {
		if i > 0 && time.Since(began) >= freeingTurn && (len(s.due) > 0 || s.overdue()) {
			s.kept.Store(true)
			break
		}
		all, err := s.freeBlocks(id, sent)
		if err != nil {
			return err
		}
		if all {
			freed = append(freed, id)
		}
	}
	if len(freed) == 0 {
		return nil
	}
	if err := s.files.Sync(); err != nil {
		return err
	}
	return s.saving(func() error { return s.layers.Freed(freed) })
}

// freeBlocks frees what is needless of one layer, part by part, so that operations never wait
// long for it. It reports false if something is left.
func (s *Store) freeBlocks(id chunk.LayerID, sent map[slots.ID]struct{}) (all bool, err error) {
	f, err := s.layers.Freeable(id)
	if err != nil {
		return false, err
	}
	if f.All {
		if gone, err := s.freeFile(id); gone || err != nil {
			return gone, err
		}
	}
	all = true
	for i := range chunk.Parts {
		if f.Home[i] != 0 {
			freed, err := s.freePart(id, i, f.Home[i], f.Kept[i])
			if err != nil {
				return false, err
			}
			all = all && freed
		}
		if f.Apart[i] != 0 {
			freed, err := s.freeInSlot(id, i, f.Slots[i], f.Apart[i], sent)
			if err != nil {
				return false, err
			}
			all = all && freed
		}
	}
	return all, nil
}

// freeFile deletes the file of a layer, unless that has got data again.
func (s *Store) freeFile(id chunk.LayerID) (gone bool, err error) {
	defer s.files.Linger(id)() // its room is given back when the lock has been
	defer s.lock(id.Ref.Index).Unlock()
	if holds, err := s.layers.Holds(id); holds || err != nil {
		return false, err
	}
	return true, s.files.Remove(id)
}

// freePart frees blocks of one part in the layer's file that have not got data there again, but for
// those that are kept. It reports false if other layers have the file, too.
func (s *Store) freePart(id chunk.LayerID, i int, needless, kept uint64) (freed bool, err error) {
	defer s.lock(id.Ref.Index).Unlock()
	p, err := s.layers.Part(id, i)
	kept |= p.Data &^ p.Apart
	if needless &^= kept; needless == 0 || err != nil {
		return true, err
	}
	file, err := s.files.Freeing(id)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return true, nil
	case errors.Is(err, files.ErrShared):
		return false, nil
	case err != nil:
		return false, err
	}
	defer s.files.Wrote(file)
	return true, layer.InPart(i, widened(needless, ^kept)).Runs(file.Punch)
}

// widened returns the runs of blocks in free that have any of some. To free a few long ranges takes
// the file system far less than as many blocks, one by one; what holds nothing may be among them.
func widened(some, free uint64) uint64 {
	for {
		more := (some | some<<1 | some>>1) & free
		if more == some {
			return some
		}
		some = more
	}
}

// freeInSlot frees blocks of one part in its slot, if it still has that. It reports false if other
// parts have it, too, or an entry may have to be sent from there.
func (s *Store) freeInSlot(id chunk.LayerID, i int, in slots.ID, needless uint64, sent map[slots.ID]struct{}) (freed bool, err error) {
	defer s.lock(id.Ref.Index).Unlock()
	apart, now, err := s.layers.Apart(id, i)
	if needless &^= apart; now != in || needless == 0 || err != nil {
		return true, err
	}
	if _, needed := sent[in]; needed {
		s.kept.Store(true)
		return false, nil
	}
	if !s.layers.Sole(in) {
		return false, nil
	}
	return true, layer.InPart(i, needless).Runs(func(first, n int) error { return s.files.PunchInSlot(in, first, n) })
}
