package usage

import (
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Each member of a family is charged a proportional part of the blocks that it shares. The members are measured at
// different times, so while clones are being flattened, those parts can add up to many times the shared blocks.
// The right total is known nevertheless, because each shared block has exactly one first owner (package space).
// The parts are scaled down until their sum fits into that total.

// A family holds the shared blocks of the volumes with one root, in bytes.
type family struct {
	total   uint64            // counting each block once
	divided uint64            // the sum of parts
	parts   sums[string]      // as measured, by user
	charges map[string]uint64 // what sharedSpace.charged includes, by user
}

// scale returns a measured part, reduced so that all parts fit into the total.
func (f *family) scale(part uint64) uint64 {
	if f.divided <= f.total {
		return part
	}

	high, low := bits.Mul64(part, f.total)
	scaled, _ := bits.Div64(high, low, f.divided)
	return scaled
}

// charge returns the bytes that count for a user.
func (f *family) charge(user string) uint64 {
	if len(f.parts) == 1 {
		return f.total
	}
	return f.scale(f.parts[user].bytes)
}

// sharedSpace divides the shared blocks of all families among the users.
type sharedSpace struct {
	families map[chunk.VolumeID]*family // by root
	changed  map[chunk.VolumeID]bool    // the families whose charges are outdated
	charged  sums[string]
}

func newSharedSpace() sharedSpace {
	return sharedSpace{families: make(map[chunk.VolumeID]*family), changed: make(map[chunk.VolumeID]bool), charged: make(sums[string])}
}

// shares reports whether the volume counts in a family.
func (v Volume) shares() bool { return v.Divided+v.First > 0 }

func (s *sharedSpace) add(v Volume) {
	if !v.shares() {
		return
	}
	f := s.families[v.Root]
	if f == nil {
		f = &family{parts: make(sums[string]), charges: make(map[string]uint64)}
		s.families[v.Root] = f
	}

	f.total += v.First * chunk.BlockSize
	f.divided += v.Divided * chunk.BlockSize
	f.parts.add(v.User, v.Divided*chunk.BlockSize)
	s.changed[v.Root] = true
}

// subtract undoes add.
func (s *sharedSpace) subtract(v Volume) {
	if !v.shares() {
		return
	}

	f := s.families[v.Root]
	f.total -= v.First * chunk.BlockSize
	f.divided -= v.Divided * chunk.BlockSize
	f.parts.subtract(v.User, v.Divided*chunk.BlockSize)
	s.changed[v.Root] = true
}

// of returns the part of a volume that was added.
func (s *sharedSpace) of(v Volume) uint64 {
	if !v.shares() {
		return 0
	}
	return s.families[v.Root].scale(v.Divided * chunk.BlockSize)
}

// byUser returns the bytes that count for each user. It visits only the families that have changed.
func (s *sharedSpace) byUser() sums[string] {
	for root := range s.changed {
		f := s.families[root]
		for user, bytes := range f.charges {
			s.charged.subtract(user, bytes)
		}
		clear(f.charges)

		for user := range f.parts {
			f.charges[user] = f.charge(user)
			s.charged.add(user, f.charges[user])
		}
		if len(f.parts) == 0 {
			delete(s.families, root)
		}
	}

	clear(s.changed)
	return s.charged
}
