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

// Freeing is the last step of a checkpoint. It can take minutes: small writes fragment a file into
// thousands of extents, and the file system may issue a discard for each. Writes never wait for it:
//
//   - It holds a chunk's lock for one part at a time.
//   - It yields to the next checkpoint, which resumes it.

// free releases the blocks and layer files that no durable metadata references. Blocks in a shared
// file or slot wait until the sharing ends. Slots in sent wait until their entries are committed.
func (s *legacy) free(needless []chunk.LayerID, sent map[slots.ID]struct{}) error {
	again, began := s.freePending.Swap(false), time.Now()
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

// freeLayers frees the unreferenced blocks of the given layers, and records which layers are done.
func (s *legacy) freeLayers(ids []chunk.LayerID, sent map[slots.ID]struct{}, began time.Time) error {
	var freed []chunk.LayerID
	for i, id := range ids {
		if i > 0 && time.Since(began) >= freeingSlice && (len(s.due) > 0 || s.overdue()) {
			s.freePending.Store(true)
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

// freeBlocks frees a layer's unreferenced blocks one part at a time, to keep lock hold times short.
// It reports whether it freed them all.
func (s *legacy) freeBlocks(id chunk.LayerID, sent map[slots.ID]struct{}) (all bool, err error) {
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

// freeFile deletes a layer's file, unless the layer has been written again.
func (s *legacy) freeFile(id chunk.LayerID) (gone bool, err error) {
	defer s.files.Linger(id)() // the slow final close happens after the unlock
	defer s.lock(id.Ref.Index).Unlock()
	if holds, err := s.layers.Holds(id); holds || err != nil {
		return false, err
	}
	return true, s.files.Remove(id)
}

// freePart punches the needless blocks of part i out of the layer's file, except those in kept and
// those written again since. It reports false if the file is shared.
func (s *legacy) freePart(id chunk.LayerID, i int, needless, kept uint64) (freed bool, err error) {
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

// widened returns the runs of free that intersect some. Punching a few long ranges is far cheaper
// than punching single blocks, and the ranges may include holes.
func widened(some, free uint64) uint64 {
	for {
		more := (some | some<<1 | some>>1) & free
		if more == some {
			return some
		}
		some = more
	}
}

// freeInSlot punches the needless blocks of part i out of its slot, if the part still uses that
// slot. It reports false if the slot is shared or a tail entry needs it.
func (s *legacy) freeInSlot(id chunk.LayerID, i int, in slots.ID, needless uint64, sent map[slots.ID]struct{}) (freed bool, err error) {
	defer s.lock(id.Ref.Index).Unlock()
	apart, now, err := s.layers.Apart(id, i)
	if needless &^= apart; now != in || needless == 0 || err != nil {
		return true, err
	}
	if _, needed := sent[in]; needed {
		s.freePending.Store(true)
		return false, nil
	}
	if !s.layers.Sole(in) {
		return false, nil
	}
	return true, layer.InPart(i, needless).Runs(func(first, n int) error { return s.files.PunchInSlot(in, first, n) })
}
