package store

import (
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// A write after a snapshot displaces a block from its part's home slot, where the old version stays.
// Deleting the snapshot leaves a hole there. Copying the block into that hole writes only the changed
// data, and keeps the part next to its neighbors. A part is rewritten elsewhere only if it has no
// home, or other data has taken too many of the holes.

// A relocation lists the blocks of one part that compaction moves.
type relocation struct {
	entries []index.Entry // newest first
	blocks  []uint64      // for each entry
	home    slots.ID      // the slot whose holes take the blocks, or 0 if write-back places them
}

// compactPart moves intact, unshared blocks of a part in a list, and returns their number.
func (s *Store) compactPart(ref chunk.Ref, i int, list index.List) (moved int, err error) {
	s.stable.RLock() // an unchanged location then means unchanged content
	defer s.stable.RUnlock()
	for stale := true; stale; {
		epoch := s.data.Epoch()
		entries, err := s.index.Entries(ref, i, maxCompactedEntries)
		if err != nil {
			return 0, err
		}
		r := s.planRelocation(entries, list)
		content := s.readRelocated(ref, i, &r)
		moved = len(content) / chunk.BlockSize
		if moved == 0 {
			return 0, nil
		}
		err = s.change(func() error {
			stale = s.data.Epoch() != epoch
			if stale { // an equal location may hold another block by now
				return nil
			}
			return s.relocate(ref, i, &r, content)
		})
		if err != nil {
			return 0, err
		}
	}
	s.compactor.moved.Add(uint64(moved))
	return moved, nil
}

// planRelocation decides which blocks of a part's entries to move.
func (s *Store) planRelocation(entries []index.Entry, list index.List) relocation {
	var (
		counter             = s.data.Counter()
		unshared            = make([]uint64, len(entries))
		visible             = make([]uint64, len(entries)) // the unshared blocks that no newer entry hides
		at                  [chunk.PartBlocks]index.Location
		has, newest, hidden uint64
	)
	for n := range entries {
		entry := &entries[n]
		for j := range index.Each(entry.Data) {
			if a, stored := entry.Locations[j].Addr(); stored && counter.Count(a) <= 1 {
				unshared[n] |= 1 << j
			}
		}
		visible[n] = unshared[n] &^ has
		for j := range index.Each(visible[n]) {
			at[j] = entry.Locations[j]
		}
		newest |= visible[n]
		hidden |= entry.Data & has
		has |= entry.Data | entry.Zero
	}
	var returning uint64
	home, atHome := index.Home(newest, &at)
	if atHome != 0 {
		returning = newest &^ atHome & s.data.Holes(home)
	}
	for j := range index.Each(returning) {
		at[j] = index.Location(blockspace.First(home)) + index.Location(j)
	}
	if list.WorthRewriting(newest, &at, hidden == 0) {
		return relocation{entries: entries, blocks: unshared}
	}
	for n := range visible {
		visible[n] &= returning
	}
	return relocation{entries: entries, blocks: visible, home: home}
}

// readRelocated returns the content of the blocks of r, and removes the corrupt ones from r.
func (s *Store) readRelocated(ref chunk.Ref, i int, r *relocation) []byte {
	scratch := buffer.Share(chunk.PartSize)
	defer scratch.Unpin()
	total := 0
	for _, blocks := range r.blocks {
		total += bits.OnesCount64(blocks)
	}
	content := make([]byte, 0, total*chunk.BlockSize)
	for n := range r.entries {
		wrong, _ := s.readEntry(chunk.Part{Ref: ref, Seq: r.entries[n].Seq, Part: uint8(i)}, &r.entries[n], r.blocks[n], scratch.Bytes)
		r.blocks[n] &^= wrong
		for j := range index.Each(r.blocks[n]) {
			content = append(content, blockOf(scratch.Bytes, j)...)
		}
	}
	return content
}

// relocate passes the blocks of r to write-back, except those that were replaced meanwhile. Their old
// locations stay intact until a checkpoint has synced the new ones. applying must be held.
func (s *Store) relocate(ref chunk.Ref, i int, r *relocation, content []byte) error {
	s.gathering = s.gathering || r.home == 0
	s.urgent.Store(true)
	next := 0
	for n := range r.entries {
		was := &r.entries[n]
		err := s.index.Relocate(chunk.Part{Ref: ref, Seq: was.Seq, Part: uint8(i)}, func(now *index.Entry) error {
			for j := range index.Each(r.blocks[n]) {
				switch block := blockOf(content, next); {
				case now.Data>>j&1 == 0 || now.Locations[j] != was.Locations[j]:
				case r.home == 0:
					now.Locations[j] = s.buffered(block)
				case s.data.ClaimHoles(r.home, 1<<j) != 0:
					hole := blockspace.First(r.home) + blockspace.Addr(j)
					s.buffer.Overwrite(hole, block)
					now.Locations[j] = index.Location(hole)
				}
				next++
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
