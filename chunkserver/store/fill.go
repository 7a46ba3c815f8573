package store

import (
	"errors"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// Reads take no lock. A block may be freed and reused between the lookup and the read, so a read is
// repeated if the data space's epoch has changed meanwhile. A block may also be overwritten, so a
// read that finds a wrong checksum is repeated with Store.stable held.

// readWindow is the number of blocks that are located and read together.
const readWindow = chunk.MaxOp / chunk.BlockSize

// blockMap has a bit for each block of a read.
type blockMap [readWindow / 64]uint64

func (m *blockMap) add(i int)      { m[i/64] |= 1 << (i % 64) }
func (m *blockMap) has(i int) bool { return m[i/64]>>(i%64)&1 != 0 }

func (s *Store) readAt(view *chunk.View, ref chunk.Ref, p []byte, off uint32) error {
	var window [readWindow]index.Block
	stable := false
	for first := int(off / chunk.BlockSize); len(p) > 0; {
		blocks := window[:min(len(p)/chunk.BlockSize, readWindow-first%chunk.PartBlocks)]
		epoch := s.data.Epoch()
		if err := s.index.Locate(view, ref.Index, first, blocks, true); err != nil {
			return err
		}
		wrong, current := s.fill(p, ref.Index, first, blocks)
		if !current || s.data.Epoch() != epoch {
			continue
		}
		if wrong != (blockMap{}) && !stable {
			stable = true
			s.stable.RLock()
			defer s.stable.RUnlock()
			continue
		}
		for i, b := range blocks {
			if wrong.has(i) {
				return s.damagedAt(chunk.LayerID{Ref: chunk.Ref{Volume: b.Volume, Index: ref.Index}, Seq: b.Seq}, first+i)
			}
		}
		first, p = first+len(blocks), p[len(blocks)*chunk.BlockSize:]
	}
	return nil
}

// recall copies a block that is in the write-back buffer, and reports whether it did. current is
// false if the block has got an address since it was located.
func (s *Store) recall(p []byte, at index.Location) (found, current bool) {
	if at >= index.Buffered {
		found = s.buffer.Read(p, uint64(at-index.Buffered))
		return found, found
	}
	a, stored := at.Addr()
	return stored && s.buffer.ReadPlaced(p, a), true
}

// fill reads blocks of a chunk into p, and returns those that are unreadable or do not match their
// checksums. If current is false, the caller must locate the blocks again.
func (s *Store) fill(p []byte, chunkIndex uint32, first int, blocks []index.Block) (wrong blockMap, current bool) {
	var inMemory, inMain blockMap
	for i, b := range blocks {
		if b.Volume == 0 {
			continue
		}
		found, current := s.recall(blockOf(p, i), b.Location)
		if !current {
			return wrong, false
		}
		if found {
			inMemory.add(i)
		}
	}
	if len(blocks) > maxAsyncBlocks {
		inMain = s.readMainRuns(p, first, blocks, &inMemory)
		var others vfs.Prefetch
		defer others.End()
		s.readCachedRuns(p, blocks, &inMemory, &inMain, &others)
	}
	intact := func(i int) bool { return chunk.Checksum(blockOf(p, i)) == blocks[i].Sum }
	for i, n := 0, 0; i < len(blocks); i += n {
		b := blocks[i]
		n = 1
		switch {
		case b.Volume == 0:
			clear(blockOf(p, i))
			continue
		case inMain.has(i) && intact(i):
			continue
		case !inMemory.has(i):
			for i+n < len(blocks) && !inMemory.has(i+n) && !inMain.has(i+n) && follows(blocks[i+n-1], blocks[i+n]) {
				n++
			}
			if s.readRun(p[i*chunk.BlockSize:][:n*chunk.BlockSize], chunkIndex, first+i, b) != nil {
				for k := i; k < i+n; k++ { // find the unreadable ones
					if s.readRun(blockOf(p, k), chunkIndex, first+k, blocks[k]) != nil {
						wrong.add(k)
					}
				}
			}
		}
		for k := i; k < i+n; k++ {
			if !intact(k) {
				wrong.add(k)
			}
		}
	}
	return wrong, true
}

// follows reports whether one read can return a and then b.
func follows(a, b index.Block) bool {
	_, stored := a.Location.Addr()
	return b.Location == a.Location+1 && (stored || a.Volume == b.Volume && a.Seq == b.Seq)
}

var errNoLocation = errors.New("the block was corrupt when it was copied")

// readRun reads consecutive blocks, of which the first is b.
func (s *Store) readRun(p []byte, chunkIndex uint32, first int, b index.Block) error {
	if a, stored := b.Location.Addr(); stored {
		return s.data.Read(p, a)
	}
	if !b.Location.Unmoved() {
		return errNoLocation
	}
	file, err := s.fs.Open(files.Name(chunk.LayerID{Ref: chunk.Ref{Volume: b.Volume, Index: chunkIndex}, Seq: b.Seq}))
	if err != nil {
		return err
	}
	defer file.Close()
	return file.ReadAt(p, int64(first)*chunk.BlockSize)
}

// readMainRuns reads the slot that holds most blocks of each part, including its gaps, and returns
// the blocks that it got. It coalesces adjacent slots, and reads whole parts with O_DIRECT: large
// reads are rarely repeated, and filling the page cache takes longer than the disk read.
func (s *Store) readMainRuns(p []byte, first int, blocks []index.Block, inMemory *blockMap) (got blockMap) {
	var (
		from, until int // the pending read, as positions in blocks
		at          blockspace.Addr
		pending     blockMap
	)
	read := func() {
		into, read := p[from*chunk.BlockSize:until*chunk.BlockSize], s.data.Read
		if len(into) >= chunk.PartSize && vfs.IsWhole(into) {
			read = s.data.ReadDirect
		}
		if len(into) > 0 && read(into, at) == nil {
			for w := range got {
				got[w] |= pending[w]
			}
		}
		pending = blockMap{}
	}
	for i, n := 0, 0; i < len(blocks); i += n {
		n = min(len(blocks)-i, chunk.PartBlocks-(first+i)%chunk.PartBlocks)
		var (
			locations [chunk.PartBlocks]index.Location
			stored    uint64
		)
		for j, b := range blocks[i : i+n] {
			if inMemory.has(i + j) { // the read would overwrite it
				stored = 0
				break
			}
			if _, ok := b.Location.Addr(); ok && b.Volume != 0 {
				locations[j], stored = b.Location, stored|1<<j
			}
		}
		main := index.MainRun(stored, &locations)
		if bits.OnesCount64(main) <= maxAsyncBlocks {
			continue
		}
		low, high := bits.TrailingZeros64(main), bits.Len64(main)
		start := blockspace.Addr(locations[low])
		if n == chunk.PartBlocks && int(start%chunk.PartBlocks) == low && 2*bits.OnesCount64(main) > n {
			start, low, high = start-blockspace.Addr(low), 0, n
		}
		if i+low != until || start != at+blockspace.Addr(until-from) {
			read()
			from, at = i+low, start
		}
		until = i + high
		for j := range index.Each(main) {
			pending.add(i + j)
		}
	}
	read()
	return got
}

// readCachedRuns adds to got the other stored blocks that are in the page cache. It starts reading
// the rest, so that the disk works on all of them at once.
func (s *Store) readCachedRuns(p []byte, blocks []index.Block, inMemory, got *blockMap, rest *vfs.Prefetch) {
	for i, n := 0, 0; i < len(blocks); i += n {
		a, stored := blocks[i].Location.Addr()
		n = 1
		if !stored || blocks[i].Volume == 0 || inMemory.has(i) || got.has(i) {
			continue
		}
		for i+n < len(blocks) && !inMemory.has(i+n) && !got.has(i+n) && follows(blocks[i+n-1], blocks[i+n]) {
			n++
		}
		if n == len(blocks) {
			return
		}
		if !s.data.ReadCached(p[i*chunk.BlockSize:][:n*chunk.BlockSize], a) {
			s.data.Prefetch(rest, a, n)
			continue
		}
		for k := i; k < i+n; k++ {
			got.add(k)
		}
	}
}

// entry returns a part of a layer, or a LostError.
func (s *Store) entry(of chunk.Part) (index.Entry, error) {
	entry, err := s.index.Entry(of)
	if err == nil && entry.Lost {
		err = &LostError{Ref: of.Ref, Parts: 1 << of.Part}
	}
	return entry, err
}

// readRemains is readPart for a lost record. It returns the blocks that were written since the loss,
// and all others as wrong, with unknownSum.
func (s *Store) readRemains(of chunk.Part) (p layer.Part, content []byte, wrong uint64, err error) {
	if err := s.salvage(of.Ref); err != nil {
		return p, nil, 0, err
	}
	lost := false
	p, content, wrong, err = s.readFrom(of, func(of chunk.Part) (index.Entry, error) {
		entry, err := s.index.Entry(of)
		lost = entry.Lost
		return entry, err
	})
	if !lost {
		return p, content, wrong, err
	}
	unknown := ^(p.Data | p.Zero)
	for j := range index.Each(unknown) {
		p.Sums[j] = unknownSum
	}
	p.Data |= unknown
	return p, content, wrong | unknown, err
}

// readFrom reads the entry that lookup returns.
func (s *Store) readFrom(of chunk.Part, lookup func(chunk.Part) (index.Entry, error)) (p layer.Part, content []byte, wrong uint64, err error) {
	for stable := false; ; {
		epoch := s.data.Epoch()
		entry, err := lookup(of)
		p = describe(&entry)
		if err != nil || p.Data == 0 {
			return p, nil, 0, err
		}
		if content == nil {
			content = buffer.Take(chunk.PartSize)
		}
		switch wrong, current := s.readEntry(of, &entry, allBlocks, content); {
		case !current || s.data.Epoch() != epoch:
		case wrong == 0 || stable:
			return p, content, wrong, nil
		default:
			stable = true
			s.stable.RLock()
			defer s.stable.RUnlock()
		}
	}
}

// readEntry reads some blocks of an entry into content, the buffer for its part, like fill. The
// other blocks are undefined afterward.
func (s *Store) readEntry(of chunk.Part, entry *index.Entry, some uint64, content []byte) (wrong uint64, current bool) {
	var blocks [chunk.PartBlocks]index.Block
	some &= entry.Data
	for j := range index.Each(some) {
		blocks[j] = index.Block{Volume: of.Ref.Volume, Seq: of.Seq, Location: entry.Locations[j], Sum: entry.Sums[j]}
	}
	low, high := bits.TrailingZeros64(some), bits.Len64(some)
	if 2*bits.OnesCount64(some) > chunk.PartBlocks {
		low, high = 0, chunk.PartBlocks
	}
	bad, current := s.fill(content[low*chunk.BlockSize:], of.Ref.Index, int(of.Part)*chunk.PartBlocks+low, blocks[low:max(low, high)])
	return bad[0] << low, current
}
