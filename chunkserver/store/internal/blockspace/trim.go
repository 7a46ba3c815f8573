package blockspace

import (
	"math/bits"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Untrimmed reports whether another checkpoint and Trim may return space to the file system.
func (s *Space) Untrimmed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.untrimmed || len(s.pinned) > 0
}

// Trim returns free slots to the file system while more reports true. If slots were claimed since
// the last call, it keeps about keep of them as spares. Calls must not overlap.
func (s *Space) Trim(keep int, more func() bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.claimed {
		keep = 0
	}
	s.claimed, s.untrimmed = false, false
	for n := s.lowSpare; n < len(s.regions); n++ {
		spare := s.available(n) & s.regions[n].spare
		for ; spare != 0 && keep > 0; keep-- {
			spare &= spare - 1
			s.untrimmed = true
		}
		if spare == 0 {
			continue
		}
		s.regions[n].busy |= spare
		s.mu.Unlock()
		err := eachRun(spare, func(first, count int) error { return s.punch(First(slotOf(n, first)), count*chunk.PartBlocks) })
		stop := err != nil || !more()
		s.mu.Lock()
		s.regions[n].busy &^= spare
		s.regions[n].spare &^= spare
		s.lowFree = min(s.lowFree, n)
		if stop {
			s.untrimmed = true
			return err
		}
	}
	return nil
}

// eachRun calls fn for each run of set bits, until it fails.
func eachRun(set uint64, fn func(first, count int) error) error {
	for set != 0 {
		first := bits.TrailingZeros64(set)
		count := bits.TrailingZeros64(^(set >> first))
		if err := fn(first, count); err != nil {
			return err
		}
		set &^= (1<<count - 1) << first
	}
	return nil
}

// Porous reports whether so many holes take space in the file system that PunchHoles is worthwhile.
// It is not on a full disk, where the holes are what later writes can count on.
func (s *Space) Porous() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	var holes int64
	for _, r := range s.regions {
		if !r.punched {
			holes += int64(r.holes)
		}
	}
	return !s.tight.Load() && holes > s.totals.blocks/holeShare+chunk.PartBlocks
}

// PunchHoles returns the holes to the file system while more reports true. They remain holes, but
// filling them then takes new space. No block may be allocated or held meanwhile.
func (s *Space) PunchHoles(more func() bool) error {
	s.mu.Lock()
	regions := slices.Clone(s.regions)
	s.mu.Unlock()
	for n, r := range regions {
		if r.punched || r.holes == 0 {
			continue
		}
		c, err := s.read(n, r.summary)
		if err != nil {
			s.Doubt(First(slotOf(n, 0)), err)
			continue
		}
		for _, e := range c.allHoles(n) {
			if err := eachRun(e.blocks, func(first, count int) error { return s.punch(First(e.slot)+Addr(first), count) }); err != nil {
				return err
			}
		}
		s.mu.Lock()
		s.regions[n].punched = true
		s.mu.Unlock()
		if !more() {
			break
		}
	}
	return nil
}
