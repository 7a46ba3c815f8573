package layer

import (
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	layerdigest "github.com/localsnap/localsnap/chunkserver/store/internal/digest"
)

// A Digest sums up the content of one layer of a chunk. Two stores with
// the same layer have the same digest for it. Two with different layers have
// different ones unless the checksums of all blocks that differ agree by
// chance: one in 2^32 for a single block.
type Digest struct {
	Seq    chunk.Seq
	Digest [16]byte
}

// Digests returns the digests of the layers of a chunk, in ascending order of
// Seq. They are kept up to date by what changes the layers: nothing has to be
// computed here, and the metadata of chunks that is not in memory stays where
// it is.
func (t *Table) Digests(ref chunk.Ref) (digests []Digest, err error) {
	s := t.shard(ref.Index)
	s.mu.RLock()
	c := s.columns.get(ref)
	if c == nil {
		s.mu.RUnlock()
		saved, err := t.saved(ref) // as of now or later: what is in no column is saved
		for _, l := range saved {
			digests = append(digests, Digest{l.id.Seq, l.sum.encode()})
		}
		return digests, err
	}
	defer s.mu.RUnlock()
	for _, l := range c.layers {
		if !l.empty() {
			digests = append(digests, Digest{l.id.Seq, l.sum.encode()})
		}
	}
	return digests, nil
}

// digest is the sum, without carries, of a hash of each block that is there:
// of its number, of its being data or zeros, and of its checksum. So it can be
// kept up as blocks come and go, in any order.
type digest [2]uint64

func (d digest) encode() [16]byte { return layerdigest.Sum(d).Bytes() }

// toggle takes what sums up some blocks into d, or out again.
func (d *digest) toggle(some digest) {
	d[0] ^= some[0]
	d[1] ^= some[1]
}

// digest sums up those of some blocks of p, which is part i of its layer, that
// are there.
func (p *part) digest(i int, some uint64) (d digest) {
	for m := p.has() & some; m != 0; m &= m - 1 {
		in := bits.TrailingZeros64(m)
		(*layerdigest.Sum)(&d).Toggle(i*chunk.PartBlocks+in, p.zero>>in&1 != 0, p.sums[in])
	}
	return d
}

// summed recomputes a layer's digest from its parts.
func (l *layer) summed() digest {
	fresh := &layer{id: l.id}
	l.each(fresh.restore)
	return fresh.sum
}
