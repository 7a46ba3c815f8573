// Package digest defines the digest by which replicas compare a layer. It is the same in all
// directory formats, and must never change.
package digest

import (
	"encoding/binary"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Mix returns the value that is combined, by XOR, with the checksum of a block. It makes equal
// content count differently in each block of each layer.
func Mix(id chunk.LayerID, block int) uint32 {
	var h uint64
	for _, x := range [...]uint64{uint64(id.Ref.Volume), uint64(id.Ref.Index), uint64(id.Seq), uint64(block)} {
		h = (h ^ x) * 0x9e3779b97f4a7c15
		h ^= h >> 29
	}
	return uint32(h >> 32)
}

// Sum is the XOR of a hash of each block of a layer, so blocks can be added and removed in any order.
type Sum [2]uint64

// Toggle adds or removes a block. mixed is its checksum XOR Mix, or 0 for a zero block.
func (s *Sum) Toggle(block int, zero bool, mixed uint32) {
	x := uint64(block)<<33 | uint64(mixed)
	if zero {
		x |= 1 << 32
	}
	s[0] ^= splitMix64(x)
	s[1] ^= splitMix64(^x)
}

// Bytes returns the little-endian encoding of s.
func (s Sum) Bytes() (b [16]byte) {
	binary.LittleEndian.PutUint64(b[:], s[0])
	binary.LittleEndian.PutUint64(b[8:], s[1])
	return b
}

// splitMix64 is the finalizer of SplitMix64.
func splitMix64(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
