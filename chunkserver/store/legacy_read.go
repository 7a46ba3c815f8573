package store

import (
	"errors"
	"fmt"
	"io/fs"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// lookupBlocks is the number of blocks located per metadata lookup.
const lookupBlocks = 32

// parts records the slot from which each part of a chunk was read, or 0.
type parts [chunk.Parts]slots.ID

// readParts reads those whole parts of p that are mostly stored in one slot, coalescing adjacent
// slots. It uses O_DIRECT: large reads are rarely repeated, and filling the page cache takes longer
// than the disk read.
func (s *legacy) readParts(view *chunk.View, index uint32, p []byte, first int, had *parts) error {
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
			clear(had[i : i+n]) // fall back to reading run by run, which identifies the bad blocks
		}
	}
	return nil
}

// mainSlot returns the slot that holds more than half of places, or 0.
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

// readLocated reads the blocks at places into p, one contiguous run at a time. It skips runs that
// readParts has already read.
func (s *legacy) readLocated(view *chunk.View, ref chunk.Ref, p []byte, first int, places []layer.Place, had *parts) error {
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

// match reports whether the blocks in p, starting at block first, all match their checksums.
func match(p []byte, first int, places []layer.Place) bool {
	for i, at := range places {
		if !at.Matches(blockOf(p, i), first+i) {
			return false
		}
	}
	return true
}

// together returns the length of the leading run of places in the same layer and slot.
func together(places []layer.Place) int {
	n := 1
	for n < len(places) && places[n].Layer == places[0].Layer && places[n].Slot == places[0].Slot {
		n++
	}
	return n
}

func (s *legacy) readRun(view *chunk.View, ref chunk.Ref, p []byte, first int, id chunk.LayerID, places []layer.Place) error {
	ok := make([]bool, 0, lookupBlocks)[:len(places)]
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

// readBlocks reads blocks of a layer and sets ok for each that matches its checksum. After a read
// error, none is set.
func (s *legacy) readBlocks(id chunk.LayerID, p []byte, first int, places []layer.Place, ok []bool) error {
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

// reading returns the slot file if slot is not 0, and otherwise the layer's file. The caller must
// release it.
func (s *legacy) reading(id chunk.LayerID, slot slots.ID) (*files.File, error) {
	if slot != 0 {
		return s.files.InSlot(slot), nil
	}
	return s.files.Reading(id)
}

// readAgain rereads a mismatched block under the chunk's lock. If it still does not match, it is
// corrupt.
func (s *legacy) readAgain(view *chunk.View, ref chunk.Ref, p []byte, block int) error {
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
	if !ok[0] && s.retired() { // the block may have moved
		return s.current().readAt(view, ref, p, uint32(block*chunk.BlockSize))
	}
	if !ok[0] {
		return s.damagedAt(*id, block)
	}
	return nil
}

func (s *legacy) readAt(view *chunk.View, ref chunk.Ref, p []byte, off uint32) error {
	first := int(off / chunk.BlockSize)
	var had parts
	if err := s.readParts(view, ref.Index, p, first, &had); err != nil {
		return err
	}
	var places [lookupBlocks]layer.Place
	for len(p) > 0 {
		n := min(len(p)/chunk.BlockSize, lookupBlocks)
		if err := s.layers.Locate(view, ref.Index, first, places[:n]); err != nil {
			return err
		}
		if err := s.readLocated(view, ref, p[:n*chunk.BlockSize], first, places[:n], &had); err != nil {
			return err
		}
		first, p = first+n, p[n*chunk.BlockSize:]
	}
	return nil
}

func (s *legacy) dataIn(view *chunk.View, ref chunk.Ref, off, n uint32) (data chunk.BlockSet, err error) {
	if empty, err := s.layers.Empty(view, ref.Index); empty || err != nil {
		return data, err
	}
	first, count := blocks(off, n)
	places := make([]layer.Place, count)
	err = s.layers.Locate(view, ref.Index, first, places)
	for i, p := range places {
		if p.Layer != nil {
			data[(first+i)/chunk.PartBlocks] |= 1 << ((first + i) % chunk.PartBlocks)
		}
	}
	return data, err
}

func (s *legacy) readPart(of chunk.Part) (p layer.Part, content []byte, wrong uint64, err error) {
	id := chunk.LayerID{Ref: of.Ref, Seq: of.Seq}
	if p, content, wrong, err = s.tryPart(id, int(of.Part)); err != nil || wrong == 0 {
		return p, content, wrong, err
	}
	// The part may have changed between the metadata lookup and the read.
	defer s.lock(of.Ref.Index).Unlock()
	if p, content, wrong, err = s.tryPart(id, int(of.Part)); wrong != 0 && s.retired() {
		return s.current().readPart(of)
	}
	return p, content, wrong, err
}

func (s *legacy) tryPart(id chunk.LayerID, i int) (p layer.Part, content []byte, wrong uint64, err error) {
	if err := s.Err(); err != nil {
		return p, nil, 0, err
	}
	if p, err = s.layers.Part(id, i); err != nil || p.Data == 0 {
		return p, nil, 0, err
	}
	content = buffer.Take(chunk.PartSize)
	clear(content)
	for _, spot := range p.Spots() {
		err := s.salvage(id, i, spot, content)
		if errors.Is(err, fs.ErrNotExist) {
			wrong |= spot.Blocks
		} else if err != nil {
			return p, nil, 0, fmt.Errorf("read %v: %w", id, err)
		}
	}
	for m := p.Data; m != 0; m &= m - 1 {
		in := bits.TrailingZeros64(m)
		if chunk.Checksum(blockOf(content, in)) != p.Sums[in] {
			wrong |= 1 << in
		}
	}
	return p, content, wrong, nil
}

// salvage reads the blocks of spot into content, the buffer for part i. Unreadable blocks become
// zeros, and so fail their checksums. A whole slot is read with O_DIRECT.
func (s *legacy) salvage(id chunk.LayerID, i int, spot layer.Spot, content []byte) error {
	if spot.Slot != 0 && spot.Blocks == ^uint64(0) && vfs.IsWhole(content) && s.files.ReadPast(spot.Slot, content) == nil {
		return nil
	}
	file, err := s.reading(id, spot.Slot)
	if err != nil {
		return err
	}
	defer s.files.Release(file)
	return layer.InPart(i, spot.Blocks).Runs(func(first, n int) error {
		off := (first - i*chunk.PartBlocks) * chunk.BlockSize
		file.Salvage(content[off:off+n*chunk.BlockSize], first)
		return nil
	})
}
