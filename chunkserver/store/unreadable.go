package store

import (
	"context"
	"maps"
	"math"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
)

// Gaps describes the blocks of a part that a replica cannot read.
type Gaps struct {
	chunk.Part
	Data, Zero uint64 // the blocks that are known to hold data or zeros
	Unknown    uint64 // the blocks whose record is lost
	Corrupt    uint64 // subset of Data that is known to be corrupt
	Retained   uint64 // subset of Unreadable of which the store has an older version

	Trusted chunk.LSN // up to which that version is correct
}

// Unreadable returns the blocks that cannot be read.
func (g Gaps) Unreadable() uint64 { return g.Unknown | g.Corrupt }

// Gaps returns the gaps of a part. It reads only metadata, so it omits corruption that is not yet known.
func (s *Store) Gaps(of chunk.Part) (Gaps, error) {
	entry, err := s.index.Entry(of)
	if err != nil {
		return Gaps{}, err
	}
	g := Gaps{Part: of, Data: entry.Data, Zero: entry.Zero, Unknown: entry.Unknown()}
	g.Corrupt = entry.Unstored() | entry.Data&s.scrubber.CorruptIn(of)
	if g.Unreadable() != 0 {
		g.Retained, g.Trusted, err = s.retained(of)
		g.Retained &= g.Unreadable()
	}
	return g, err
}

// ChunkGaps returns the gaps of the parts of a chunk that have any, by layer and position.
func (s *Store) ChunkGaps(ref chunk.Ref) (all []Gaps, err error) {
	if _, err := s.Lost(ref); err != nil { // gives up corrupt pages
		return nil, err
	}
	layers, _, err := s.index.Survey(ref, math.MaxUint64)
	for _, l := range layers {
		for i := range index.Each(l.Parts) {
			g, err := s.Gaps(chunk.Part{Ref: ref, Seq: l.Seq, Part: uint8(i)})
			if err != nil {
				return nil, err
			}
			if g.Unreadable() != 0 {
				all = append(all, g)
			}
		}
	}
	return all, err
}

// Damaged returns, for each copyset, the ascending chunks that may have gaps. complete is false if the
// store has corrupt blocks that its scrub has yet to locate, as after a restart or the loss of the journal.
func (s *Store) Damaged() (chunks map[chunk.CopysetID][]chunk.Ref, complete bool, err error) {
	copysets, err := s.Incomplete()
	if err != nil {
		return nil, false, err
	}
	chunks = make(map[chunk.CopysetID][]chunk.Ref)
	for _, id := range copysets {
		if chunks[id], err = s.IncompleteChunks(id, chunk.Ref{}, math.MaxInt); err != nil {
			return nil, false, err
		}
	}
	scrubbed := len(s.Unscrubbed()) == 0 // first, so that parts has the findings of that scrub
	parts, complete := s.scrubber.Corrupt()
	refs := make(map[chunk.Ref]bool)
	for of := range parts {
		refs[of.Ref] = true
	}
	for _, ref := range withoutShadows(slices.Collect(maps.Keys(refs))) {
		lost, err := s.index.Lost(ref)
		if err != nil {
			return nil, false, err
		}
		if len(lost.Parts) == 0 && lost.Changed != 0 { // it is not listed yet, and exists
			chunks[lost.Copyset] = append(chunks[lost.Copyset], ref)
		}
	}
	for _, refs := range chunks {
		slices.SortFunc(refs, chunk.Ref.Compare)
	}
	return chunks, complete && scrubbed, nil
}

// Unchanged is like [Store.Remains] for a stale replica. It returns the state of a part as of the LSN
// trusted. If the part has changed since, the state of all its blocks is unknown.
func (s *Store) Unchanged(of chunk.Part, trusted chunk.LSN) (chunk.Copy, error) {
	c, _, err := s.Remains(of, chunk.Outline{})
	if err != nil {
		return c, err
	}
	unchanged, err := s.index.Unchanged(of, trusted) // last, because the part may change meanwhile
	if !unchanged {
		c = unknownCopy(of)
	}
	return c, err
}

// Find returns the content of a block that has the given checksum, to repair another replica. It looks at
// that position in all layers of the chunk, in the retained blocks, and in the chunks that a flatten may
// have taken the block from. The result is nil if there is none.
func (s *Store) Find(copyset chunk.CopysetID, ref chunk.Ref, block int, sum uint32) ([]byte, error) {
	if block < 0 || block >= chunk.Blocks {
		return nil, nil
	}
	volumes, err := s.index.Relatives(copyset, ref)
	if err != nil {
		return nil, err
	}
	i, j := block/chunk.PartBlocks, block%chunk.PartBlocks
	for _, volume := range append([]chunk.VolumeID{ref.Volume, counterpart(ref).Volume}, volumes...) {
		in := chunk.Ref{Volume: volume, Index: ref.Index}
		entries, err := s.index.Entries(in, i, math.MaxInt)
		if err != nil && !isLost(err) {
			return nil, err
		}
		for n := range entries {
			if entries[n].Data>>j&1 == 0 || entries[n].Sums[j] != sum {
				continue
			}
			p, content, _, err := s.readFrom(chunk.Part{Ref: in, Seq: entries[n].Seq, Part: uint8(i)}, s.index.Entry)
			if err == nil && p.Data>>j&1 != 0 && chunk.Checksum(blockOf(content, j)) == sum {
				return blockOf(content, j), nil
			}
		}
	}
	return nil, nil
}

// Sum returns the checksum that a block should have, or 0 if it is unknown or the block holds no data.
func (s *Store) Sum(id chunk.LayerID, block int) uint32 {
	entry, err := s.index.Entry(partOf(id, block/chunk.PartBlocks))
	if j := block % chunk.PartBlocks; err == nil && entry.Data>>j&1 != 0 {
		return entry.Sums[j]
	}
	return 0
}

// Inherits reports whether a flatten may have given a chunk blocks of another volume.
func (s *Store) Inherits(ref chunk.Ref) (bool, error) {
	lost, err := s.index.Lost(ref)
	return lost.Inherits, err
}

// CheckChunk verifies all blocks and records of a chunk like the scrub, but without a rate limit. It
// passes each problem to Options.Damaged, and returns the number of bytes verified.
func (s *Store) CheckChunk(ctx context.Context, ref chunk.Ref) (bytes int, err error) {
	return s.NewPass().CheckChunk(ctx, ref)
}

// A Pass verifies several chunks, and reads the blocks that they share once. It is not safe for concurrent use.
type Pass struct {
	store    *Store
	verified *verifiedBlocks
	bytes    int // of the current chunk
}

// NewPass returns a Pass that has verified nothing yet.
func (s *Store) NewPass() *Pass {
	p := &Pass{store: s}
	p.verified = newVerifiedBlocks(paceOfRecords(p.count))
	return p
}

// CheckChunk is like [Store.CheckChunk].
func (p *Pass) CheckChunk(ctx context.Context, ref chunk.Ref) (bytes int, err error) {
	p.bytes = 0
	err = p.store.checkInPass(ctx, ref, p.verified, p.store.damage, p.count)
	return p.bytes, err
}

func (p *Pass) count(ctx context.Context, blocks int) error {
	p.bytes += blocks * chunk.BlockSize
	return ctx.Err()
}
