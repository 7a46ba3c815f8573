package store

import (
	"errors"
	"fmt"
	"io/fs"
	"math/bits"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// Large data is written once: whole parts go to slots, and then an entry is journaled that has
// only their checksums, and names the slots. What is written again lies elsewhere. So a slot is
// as its entry says for as long as that may be replayed, or sent again (package slots).
//
// Small data would gain nothing: to write it and then its entry takes two waits for the disk.
//
// Each write to a slot is synced by itself, and goes past the page cache. Clients have a cache of
// their own for what they have written, and a copy there would push out what is being read.

// claim returns, for each of some entries whose data is to lie apart, slots for that; nil if
// there is none. Whoever gets them has to call placeData, or to free them.
func (s *Store) claim(entries []chunk.Entry) (aparts []*journal.Apart) {
	if !s.splits.Load() {
		return nil
	}
	for i := range entries {
		op := &entries[i].Op
		if op.Kind != chunk.OpWrite || op.Off%chunk.PartSize != 0 || op.Len%chunk.PartSize != 0 {
			continue
		}
		if in := s.slots.Claim(int(op.Len / chunk.PartSize)); in != nil {
			if aparts == nil {
				aparts = make([]*journal.Apart, len(entries))
			}
			aparts[i] = &journal.Apart{Slots: in}
		}
	}
	return aparts
}

// unclaim frees slots that no entry will name.
func (s *Store) unclaim(aparts []*journal.Apart) {
	for _, a := range aparts {
		if a != nil {
			s.slots.Free(a.Slots)
		}
	}
}

// placeData writes the data of an entry to its slots, and then lets that be journaled. Where there
// is no room the data goes to the journal, which has some.
func (s *Store) placeData(a *journal.Apart, data []byte) {
	err := s.files.WriteSlots(a.Slots, data)
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		s.slots.Free(a.Slots)
	} else if err != nil {
		s.fail(err)
	}
	s.journal.Placed(a, err == nil)
}

// place executes a write whose data lies in slots.
func (s *Store) place(op *chunk.Op, in []slots.ID, by layer.Stamp) error {
	defer s.lock(op.Ref.Index).Unlock()
	first, _ := blocks(op.Off, op.Len)
	err := s.layers.Place(chunk.LayerID{Ref: op.Ref, Seq: op.Token.Seq}, by, first, op.Sums, in)
	if s.layers.Left() >= mostLeft && s.light.Load() && s.files.Dirty() == 0 {
		s.demandCheckpoint()
	}
	return err
}

// mostLeft is how many slots wait for a checkpoint that frees them, as long as only large data is
// written: then it takes less than to write to slots that have no room on the disk.
// Small writes would have to wait while it syncs the files of layers.
//
// To have room allocated before data comes gains nothing: it is the disk that is slow where nobody
// has written yet.
const mostLeft = 32 << 20 / chunk.PartSize

// fewLeft is how many blocks a slot has left of a part when they are copied out: the rest of it would stay
// taken. When data is written here and there, a quarter as much is copied as if that were done at half of the part.
const fewLeft = chunk.PartBlocks / 4

// gather copies what a slot has left of a part to the layer's file, if that is little. The chunk must be
// locked.
func (s *Store) gather(id chunk.LayerID, by layer.Stamp, i int, file *files.File) error {
	left, in, err := s.layers.Apart(id, i)
	if err != nil || left == 0 || bits.OnesCount64(left) > fewLeft {
		return err
	}
	content := buffer.Take(chunk.PartSize)
	defer buffer.Give(content)
	// All of it, as the disk takes as long for each piece.
	if err := s.salvage(id, i, layer.Spot{Slot: in, Blocks: ^uint64(0)}, content); err != nil {
		return err
	}
	err = layer.InPart(i, left).Runs(func(first, n int) error {
		return file.Write(content[(first-i*chunk.PartBlocks)*chunk.BlockSize:][:n*chunk.BlockSize], first)
	})
	if err != nil {
		return err
	}
	return s.layers.Settle(id, by, i)
}

const (
	// spareSlots is how many free slots keep their room on the disk while large data is
	// written, at most: writing there takes half the time.
	spareSlots = 1 << 30 / chunk.PartSize
	// spareShare is the part of the free space that they may take: one in so many.
	spareShare = 8
)

// emptySlots gives back the room of free slots that are not kept.
func (s *Store) emptySlots() error {
	space, err := s.fs.Space()
	if err != nil {
		return err
	}
	surplus := s.slots.Spare(int(min(spareSlots, space.Free.Bytes/spareShare/chunk.PartSize)))
	if len(surplus) == 0 {
		return nil
	}
	if err := s.files.PunchSlots(surplus); err != nil {
		return err
	}
	s.slots.Emptied(surplus)
	return nil
}

// openSlots opens the slot file, if the format has one, and returns the first slot past its end.
func (s *Store) openSlots() (fileEnd slots.ID, err error) {
	if !s.format.hasSlots() {
		return 0, nil
	}
	fileEnd, err = s.files.OpenSlots()
	if errors.Is(err, fs.ErrNotExist) {
		return 0, missingFile(files.SlotFile)
	}
	if err != nil {
		return 0, fmt.Errorf("open slots: %w", err)
	}
	s.splits.Store(true)
	return fileEnd, nil
}

// restoreSlots rebuilds the free list after replay. Slots that another replay or a tail entry
// could need stay allocated until the next checkpoint.
//
// The metadata decides which slots are in use. The file's size only adds free slots: a
// truncated file ends before slots that are still referenced.
func (s *Store) restoreSlots(fileEnd slots.ID) {
	s.histories.mu.Lock()
	sent := s.histories.sent()
	s.histories.mu.Unlock()
	unnamed, leaving := s.layers.Unnamed()
	for id := range sent {
		if unnamed(id) {
			leaving = append(leaving, id)
		}
	}
	last := s.layers.LastSlot()
	if last > 0 && last >= fileEnd {
		s.log.Error("slot file is truncated; scrubbing to find the lost blocks", "file", files.SlotFile, "slots", max(fileEnd, 1)-1, "want", last)
		s.scrubber.damage.suspect = true
	}
	for _, id := range leaving {
		last = max(last, id)
	}
	s.slots.Restore(max(fileEnd, last+1), unnamed, leaving)
}
