package store

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// piece is the number of blocks that are looked up at a time.
const piece = 32

// ReadAt fills p with what the view shows of chunk ref from off on. ref names
// a chunk of the view's volume; off and len(p) are multiples of a block and
// lie in the chunk. The error is [ErrDamaged] if a block does not match its
// checksum; p is then undefined.
func (s *Store) ReadAt(view *chunk.View, ref chunk.Ref, p []byte, off uint32) error {
	if err := s.checkRead(view, ref, off, len(p)); err != nil {
		return err
	}
	first := int(off / chunk.BlockSize)
	var had parts
	if err := s.readParts(view, ref.Index, p, first, &had); err != nil {
		return err
	}
	var places [piece]layer.Place
	for len(p) > 0 {
		n := min(len(p)/chunk.BlockSize, piece)
		if err := s.layers.Locate(view, ref.Index, first, places[:n]); err != nil {
			return err
		}
		if err := s.readPiece(view, ref, p[:n*chunk.BlockSize], first, places[:n], &had); err != nil {
			return err
		}
		first, p = first+n, p[n*chunk.BlockSize:]
	}
	return nil
}

func (s *Store) checkRead(view *chunk.View, ref chunk.Ref, off uint32, n int) error {
	if err := s.failure(); err != nil {
		return stopped(err)
	}
	if n > chunk.Size || !chunk.InChunk(off, uint32(n), chunk.Size) || view.Volume() != ref.Volume {
		return fmt.Errorf("%w: %d bytes at %d of chunk %v in a view of volume %d", chunk.ErrInvalid, n, off, ref, view.Volume())
	}
	return nil
}

// parts tells of each part of a chunk from which slot it has been read, 0 for none.
type parts [chunk.Parts]slots.ID

// readParts reads the whole parts in p that lie in a slot, for the most part. It reads them past the cache,
// as they were written: who reads so much at a time seldom reads it twice, and to fill the cache
// takes longer than the disk does. Neighbouring slots are read together.
func (s *Store) readParts(view *chunk.View, index uint32, p []byte, first int, had *parts) error {
	from, until := (first+chunk.PartBlocks-1)/chunk.PartBlocks, (first+len(p)/chunk.BlockSize)/chunk.PartBlocks
	if from >= until || !vfs.IsWhole(p) {
		return nil
	}
	var places [chunk.PartBlocks]layer.Place
	for i := from; i < until; i++ {
		if err := s.layers.Locate(view, index, i*chunk.PartBlocks, places[:]); err != nil {
			return err
		}
		had[i] = mainSlot(places[:])
	}
	for i, n := from, 0; i < until; i += n {
		n = slots.Neighbours(had[i:until])
		at := (i*chunk.PartBlocks - first) * chunk.BlockSize
		if had[i] == 0 {
			n = 1
		} else if s.files.ReadPast(had[i], p[at:][:n*chunk.PartSize]) != nil {
			clear(had[i : i+n]) // to be read run by run, which tells what is lost
		}
	}
	return nil
}

// mainSlot returns the slot in which more than half of some places are, or 0.
func mainSlot(places []layer.Place) slots.ID {
	for i, candidate := range places[:(len(places)+1)/2] {
		n := 0
		for _, at := range places[i:] {
			if at.Slot == candidate.Slot {
				n++
			}
		}
		if 2*n > len(places) {
			return candidate.Slot
		}
	}
	return 0
}

// readPiece reads the blocks at their places, a run that lies together at a time, unless p has them.
func (s *Store) readPiece(view *chunk.View, ref chunk.Ref, p []byte, first int, places []layer.Place, had *parts) error {
	for len(places) > 0 {
		at, n := places[0], together(places)
		run := p[:n*chunk.BlockSize]
		switch {
		case at.Layer == nil:
			clear(run)
		case at.Slot != 0 && at.Slot == had[first/chunk.PartBlocks] && match(run, first, places[:n]):
		default:
			if err := s.readRun(view, ref, run, first, *at.Layer, places[:n]); err != nil {
				return err
			}
		}
		first, p, places = first+n, p[n*chunk.BlockSize:], places[n:]
	}
	return nil
}

// match reports whether blocks, from first on, all match the checksums of their places.
func match(p []byte, first int, places []layer.Place) bool {
	for i, at := range places {
		if !at.Matches(blockOf(p, i), first+i) {
			return false
		}
	}
	return true
}

// together is how many places, from the first one on, are in the same layer, and the same slot
// or all in none.
func together(places []layer.Place) int {
	n := 1
	for n < len(places) && places[n].Layer == places[0].Layer && places[n].Slot == places[0].Slot {
		n++
	}
	return n
}

func (s *Store) readRun(view *chunk.View, ref chunk.Ref, p []byte, first int, id chunk.LayerID, places []layer.Place) error {
	ok := make([]bool, 0, piece)[:len(places)]
	if err := s.readBlocks(id, p, first, places, ok); err != nil {
		return err
	}
	for i := range ok {
		if ok[i] {
			continue
		}
		if err := s.readAgain(view, ref, blockOf(p, i), first+i); err != nil {
			return err
		}
	}
	return nil
}

// readBlocks reads blocks of a layer, and tells of each whether it matches; if one
// can't be read, none does.
func (s *Store) readBlocks(id chunk.LayerID, p []byte, first int, places []layer.Place, ok []bool) error {
	file, err := s.reading(id, places[0].Slot)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if vfs.WantsDescriptor(err) {
		return fmt.Errorf("%w: read %v: %w", ErrNotReady, id, err)
	}
	if err != nil {
		return fmt.Errorf("%w: read %v: %w", ErrDamaged, id, err)
	}
	defer s.files.Release(file)
	if file.Read(p, first) != nil {
		return nil
	}
	for i := range places {
		ok[i] = places[i].Matches(blockOf(p, i), first+i)
	}
	return nil
}

// reading returns the file in which blocks of a layer lie: its own one, or that of a
// slot. Release must follow.
func (s *Store) reading(id chunk.LayerID, slot slots.ID) (*files.File, error) {
	if slot != 0 {
		return s.files.InSlot(slot), nil
	}
	return s.files.Reading(id)
}

// readAgain reads a block that did not match while nothing is being changed:
// if it does not match now, it is damaged.
func (s *Store) readAgain(view *chunk.View, ref chunk.Ref, p []byte, block int) error {
	defer s.lock(ref.Index).Unlock()
	var places [1]layer.Place
	if err := s.layers.Locate(view, ref.Index, block, places[:]); err != nil {
		return err
	}
	id := places[0].Layer
	if id == nil {
		clear(p)
		return nil
	}
	var ok [1]bool
	if err := s.readBlocks(*id, p, block, places[:], ok[:]); err != nil {
		return err
	}
	if !ok[0] {
		return s.damagedAt(*id, block)
	}
	return nil
}

// blockOf returns the i-th of some blocks.
func blockOf(p []byte, i int) []byte { return p[i*chunk.BlockSize:][:chunk.BlockSize] }

// Extent is a run of blocks of a view that hold data, or that read as zeros.
type Extent struct {
	Off, Len uint32
	Data     bool
}

// Extents tells which blocks of a range hold data in the view; neighbours
// differ in Data, and together they cover the range.
func (s *Store) Extents(view *chunk.View, ref chunk.Ref, off, n uint32) ([]Extent, error) {
	if err := s.checkRead(view, ref, off, int(n)); err != nil {
		return nil, err
	}
	if empty, err := s.layers.Empty(view, ref.Index); empty || err != nil {
		return []Extent{{off, n, false}}, err
	}
	places := make([]layer.Place, n/chunk.BlockSize)
	if err := s.layers.Locate(view, ref.Index, int(off/chunk.BlockSize), places); err != nil {
		return nil, err
	}
	var extents []Extent
	for i, p := range places {
		data := p.Layer != nil
		if last := len(extents) - 1; last >= 0 && extents[last].Data == data {
			extents[last].Len += chunk.BlockSize
		} else {
			extents = append(extents, Extent{off + uint32(i)*chunk.BlockSize, chunk.BlockSize, data})
		}
	}
	return extents, nil
}
