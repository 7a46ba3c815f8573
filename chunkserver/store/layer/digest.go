package layer

import (
	"encoding/binary"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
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

func (d digest) encode() (b [16]byte) {
	binary.LittleEndian.PutUint64(b[:], d[0])
	binary.LittleEndian.PutUint64(b[8:], d[1])
	return b
}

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
		x := uint64(i*chunk.PartBlocks+in)<<33 | p.zero>>in&1<<32 | uint64(p.sums[in])
		d[0] ^= mix64(x)
		d[1] ^= mix64(^x)
	}
	return d
}

// summed recomputes a layer's digest from its parts.
func (l *layer) summed() digest {
	fresh := &layer{id: l.id}
	l.each(fresh.restore)
	return fresh.sum
}

// mix64 spreads x over all bits: the finalizer of SplitMix64.
func mix64(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
