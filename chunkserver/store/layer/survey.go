package layer

import (
	"maps"
	"math/bits"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// A Part is what a layer has in a part: the blocks of Data, with their checksums, and those
// of Zero, which are zeros and hide what lies below. Those of Apart lie in Slot, the others of
// Data in the layer's file.
type Part struct {
	Data, Zero uint64
	Apart      uint64
	Slot       slots.ID
	Sums       [chunk.PartBlocks]uint32 // of the blocks in Data
}

// A Spot is some blocks of a part that lie together: in a slot, or, if that is 0, in the layer's
// file.
type Spot struct {
	Slot   slots.ID
	Blocks uint64
}

// Spots tells where the blocks in Data lie.
func (p *Part) Spots() (spots []Spot) {
	if home := p.Data &^ p.Apart; home != 0 {
		spots = append(spots, Spot{0, home})
	}
	if apart := p.Data & p.Apart; apart != 0 {
		spots = append(spots, Spot{p.Slot, apart})
	}
	return spots
}

// Part returns what a layer has in one of its parts.
func (t *Table) Part(id chunk.LayerID, i int) (has Part, err error) {
	err = t.look(id.Ref, func(c *column) {
		l := c.layer(id.Seq)
		if l == nil || l.parts[i] == nil {
			return
		}
		p := l.parts[i]
		has.Data, has.Zero, has.Apart, has.Slot = p.data, p.zero, p.apart, p.slot
		for m := p.data; m != 0; m &= m - 1 {
			in := bits.TrailingZeros64(m)
			has.Sums[in] = p.sums[in] ^ mix(id, i*chunk.PartBlocks+in)
		}
	})
	return has, err
}

// Info tells about a layer.
type Info struct {
	Seq   chunk.Seq
	Data  int  // blocks with data
	Zeros int  // blocks that hide what lies below
	Sound bool // the digest is that of the blocks
}

// Layers tells about the layers of a chunk, in the order of their sequence numbers.
func (t *Table) Layers(ref chunk.Ref) (infos []Info, err error) {
	err = t.look(ref, func(c *column) {
		for _, l := range c.layers {
			if l.empty() {
				continue
			}
			info := Info{Seq: l.id.Seq, Data: l.blocks(), Sound: l.sum == l.summed()}
			l.each(func(_ int, p *part) { info.Zeros += bits.OnesCount64(p.zero) })
			infos = append(infos, info)
		}
	})
	return infos, err
}

// Survey tells about the layers of a chunk, and which of their parts operations behind
// trusted have changed. The parts of those that are not in memory are looked at only if
// some are fresh.
func (t *Table) Survey(ref chunk.Ref, trusted chunk.LSN) (layers []chunk.LayerSurvey, err error) {
	s := t.shard(ref.Index)
	s.mu.RLock()
	c := s.columns.get(ref)
	if c != nil {
		defer s.mu.RUnlock()
		return c.survey(trusted), nil
	}
	s.mu.RUnlock()
	saved, err := t.saved(ref) // as of now or later: what is in no column is saved
	if err != nil {
		return nil, err
	}
	for _, l := range saved {
		if l.last.LSN > trusted {
			err := t.look(ref, func(c *column) { layers = c.survey(trusted) })
			return layers, err
		}
		layers = append(layers, chunk.LayerSurvey{Seq: l.id.Seq, Parts: l.kept, Digest: l.sum.encode()})
	}
	return layers, nil
}

func (c *column) survey(trusted chunk.LSN) (layers []chunk.LayerSurvey) {
	for _, l := range c.layers {
		if l.empty() {
			continue
		}
		s := chunk.LayerSurvey{Seq: l.id.Seq, Parts: l.kept, Digest: l.sum.encode()}
		l.each(func(i int, p *part) {
			if p.changed > trusted {
				s.Fresh |= 1 << i
				s.Sizes = append(s.Sizes, byte(bits.OnesCount64(p.data)))
			}
		})
		layers = append(layers, s)
	}
	return layers
}

// A changed column stays in memory until it is saved, so the lookups below check memory before the
// database.

// ChunksOf returns the chunks behind after that have layers of a copyset, in
// order, at most limit.
func (t *Table) ChunksOf(copyset chunk.CopysetID, after chunk.Ref, limit int) ([]chunk.Ref, error) {
	unsaved := t.held(anyChunk, func(l *layer) bool { return l.last.Copyset == copyset })
	var refs []chunk.Ref
	for ref, holds := range unsaved {
		if holds && ref.Compare(after) > 0 {
			refs = append(refs, ref)
		}
	}
	saved := 0
	err := t.savedOf(copyset, after, func(ref chunk.Ref) bool {
		if _, ok := unsaved[ref]; !ok {
			refs = append(refs, ref)
			saved++
		}
		return saved < limit
	})
	slices.SortFunc(refs, chunk.Ref.Compare)
	return refs[:min(len(refs), limit)], err
}

// held reports, for each unsaved column that some selects, whether it has a non-empty layer that
// satisfies is.
func (t *Table) held(some func(chunk.Ref) bool, is func(*layer) bool) map[chunk.Ref]bool {
	refs := make(map[chunk.Ref]bool)
	for i := range t.shards {
		s := &t.shards[i]
		s.mu.RLock()
		for _, unsaved := range []map[*column]struct{}{s.dirty, s.saving} {
			for c := range unsaved {
				if some(c.ref) {
					refs[c.ref] = c.holds(is)
				}
			}
		}
		s.mu.RUnlock()
	}
	return refs
}

// holds reports whether a layer of c is not empty and as asked for.
func (c *column) holds(is func(*layer) bool) bool {
	return slices.ContainsFunc(c.layers, func(l *layer) bool { return !l.empty() && is(l) })
}

func anyChunk(chunk.Ref) bool { return true }
func anyLayer(*layer) bool    { return true }

// Chunks returns the indices, ascending, of the chunks of which there is a layer in any
// of the volumes.
func (t *Table) Chunks(volumes []chunk.VolumeID) ([]uint32, error) {
	indices := make(map[uint32]struct{})
	for _, volume := range volumes {
		inMemory := make(map[uint32]bool)
		for i := range t.shards {
			s := &t.shards[i]
			s.mu.RLock()
			for index, c := range s.columns[volume] {
				inMemory[index] = c.holds(anyLayer)
			}
			s.mu.RUnlock()
		}
		for index, holds := range inMemory {
			if holds {
				indices[index] = struct{}{}
			}
		}
		err := t.savedIn(volume, func(ref chunk.Ref) {
			if _, ok := inMemory[ref.Index]; !ok {
				indices[ref.Index] = struct{}{}
			}
		})
		if err != nil {
			return nil, err
		}
	}
	sorted := slices.AppendSeq(make([]uint32, 0, len(indices)), maps.Keys(indices))
	slices.Sort(sorted)
	return sorted, nil
}

// Volumes returns the volumes, ascending, of which there are layers.
func (t *Table) Volumes() ([]chunk.VolumeID, error) {
	candidates, err := t.possibleVolumes()
	if err != nil {
		return nil, err
	}
	var volumes []chunk.VolumeID
	for _, volume := range candidates {
		indices, err := t.Chunks([]chunk.VolumeID{volume})
		if err != nil {
			return nil, err
		}
		if len(indices) > 0 {
			volumes = append(volumes, volume)
		}
	}
	return volumes, nil
}

// possibleVolumes is a cheaper Volumes that may include volumes emptied since the last checkpoint.
func (t *Table) possibleVolumes() ([]chunk.VolumeID, error) {
	var volumes []chunk.VolumeID
	for ref, holds := range t.held(anyChunk, anyLayer) {
		if holds {
			volumes = append(volumes, ref.Volume)
		}
	}
	saved, err := t.savedVolumes()
	volumes = append(volumes, saved...)
	slices.Sort(volumes)
	return slices.Compact(volumes), err
}
