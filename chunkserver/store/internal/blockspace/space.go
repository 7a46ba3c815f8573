package blockspace

import (
	"fmt"
	"log/slog"
	"math/bits"
	"sync"
	"sync/atomic"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// A Space allocates the blocks of its files. It keeps 40 bytes per 16 MiB in memory, and reads the
// counts of single blocks from the database. It is safe for concurrent use.
type Space struct {
	*Files
	db                         *kv.DB
	log                        *slog.Logger
	countBucket, summaryBucket kv.Bucket
	truncated                  bool

	epoch atomic.Uint64
	tight atomic.Bool

	mu        sync.Mutex
	regions   []region
	saved     int // number of regions that the database has
	totals    totals
	holes     int64 // Invariant: the sum of region.unfilled
	held      map[slots.ID]uint64
	pinned    map[slots.ID]struct{} // a journal entry that may be sent again refers to these
	doubts    map[int]struct{}      // doubtful regions that are not yet saved as such
	next      Addr                  // next block of the slot that small writes are filling, or 0
	lowFree   int                   // Invariant: no earlier region has a slot to claim
	lowSpare  int                   // Invariant: no earlier region has a spare slot to claim
	filling   int                   // the region whose holes are filled next
	fillable  []extent              // its saved holes that are yet to be visited, or nil if they are not loaded
	claimed   bool                  // a slot was claimed since the last Trim
	marking   *Audit                // see Mark
	untrimmed bool                  // there may be spare slots
}

// A summary is the saved outline of a region. A doubtful region has no free slots and no holes.
type summary struct {
	free      uint64 // slots without references
	holes     uint16
	doubtful  bool
	exclusive bool // no block has several references
}

type region struct {
	summary
	unfilled uint16 // holes that are not allocated
	punched  bool   // its holes take no space in the file system
	busy     uint64 // slots that are pinned or have held blocks
	spare    uint64 // slots that may take space in the file system, if they are free
}

func regionOf(slot slots.ID) (n int, bit uint64) {
	return int(slot / regionSlots), 1 << (slot % regionSlots)
}

func slotOf(region, i int) slots.ID { return slots.ID(region*regionSlots + i) }

// available returns the slots of region n that can be claimed. mu must be held.
func (s *Space) available(n int) uint64 {
	free := s.regions[n].free &^ s.regions[n].busy
	if slotOf(n, 0)%fileSlots == 0 {
		free &^= 1
	}
	return free
}

// extend adds empty regions until region n exists. mu must be held.
func (s *Space) extend(n int) {
	for len(s.regions) <= n {
		s.regions = append(s.regions, region{summary: summary{free: all}})
	}
}

// hold keeps blocks from being allocated. mu must be held.
func (s *Space) hold(slot slots.ID, blocks uint64) {
	n, bit := regionOf(slot)
	s.extend(n)
	s.held[slot] |= blocks
	s.regions[n].busy |= bit
}

// unhold undoes hold. mu must be held.
func (s *Space) unhold(slot slots.ID, blocks uint64) {
	if left := s.held[slot] &^ blocks; left != 0 {
		s.held[slot] = left
		return
	}
	delete(s.held, slot)
	if _, pinned := s.pinned[slot]; !pinned {
		n, bit := regionOf(slot)
		s.regions[n].busy &^= bit
		if s.available(n)&bit != 0 {
			s.regions[n].spare |= bit
			s.lowFree, s.lowSpare, s.untrimmed = min(s.lowFree, n), min(s.lowSpare, n), true
		}
	}
}

// Hold keeps blocks of a slot from being allocated until a checkpoint changes their counts. Before
// a replay, call it for all blocks that journal records refer to.
func (s *Space) Hold(slot slots.ID, blocks uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hold(slot, blocks)
}

// Release returns blocks of a claimed slot that will never be referenced.
func (s *Space) Release(slot slots.ID, blocks uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unhold(slot, blocks)
}

// Overwritable reports whether a referenced block had no other reference at the last checkpoint,
// and no journal entry refers to it.
func (s *Space) Overwritable(a Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	n, bit := regionOf(a.Slot())
	if n >= len(s.regions) || !s.regions[n].exclusive || s.regions[n].free&bit != 0 {
		return false
	}
	if s.regions[n].busy&bit == 0 {
		return true
	}
	_, pinned := s.pinned[a.Slot()]
	return !pinned && s.held[a.Slot()]&a.bit() == 0
}

// SetTight reports whether the file system is short of space. While it is, holes are filled first.
func (s *Space) SetTight(tight bool) { s.tight.Store(tight) }

// Tight returns the value of the last SetTight.
func (s *Space) Tight() bool { return s.tight.Load() }

// Claim allocates n whole slots. It returns nil if there are too few, or if the file system is
// short of space and the data fits in holes.
func (s *Space) Claim(n int) []slots.ID {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.tight.Load() && s.holes >= int64(n)*chunk.PartBlocks {
		return nil
	}
	claimed := make([]slots.ID, n)
	for i := range claimed {
		if claimed[i] = s.claim(); claimed[i] == 0 {
			for _, slot := range claimed[:i] {
				s.unhold(slot, all)
			}
			return nil
		}
	}
	return claimed
}

// claim holds and returns the lowest free slot, or 0. It prefers spare slots, which are twice as
// fast to write. mu must be held.
func (s *Space) claim() slots.ID {
	take := func(n int, among uint64) slots.ID {
		slot := slotOf(n, bits.TrailingZeros64(among))
		s.hold(slot, all)
		s.claimed = true
		return slot
	}
	for ; s.lowSpare < len(s.regions); s.lowSpare++ {
		if spare := s.available(s.lowSpare) & s.regions[s.lowSpare].spare; spare != 0 {
			return take(s.lowSpare, spare)
		}
	}
	for ; s.lowFree < int(Limit/chunk.PartBlocks/regionSlots); s.lowFree++ {
		s.extend(s.lowFree)
		if free := s.available(s.lowFree); free != 0 {
			return take(s.lowFree, free)
		}
	}
	return 0
}

// holeShare bounds the waste: holes are filled while there is more than one per holeShare blocks
// in use. Below that, small writes go to free slots, which is sequential.
const holeShare = 20

// Allocate appends the addresses of n blocks to list. If adjacent is set, it uses holes only when
// the file system is short of space. Each block must be passed to [Changes.Add].
func (s *Space) Allocate(list []Addr, n int, adjacent bool) ([]Addr, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	end := len(list) + n
	if s.tight.Load() || !adjacent && s.holes > s.totals.blocks/holeShare {
		list = s.fillHoles(list, end)
	}
	for len(list) < end {
		if s.next == 0 {
			if s.next = First(s.claim()); s.next == 0 {
				return nil, fmt.Errorf("%w: %s has no free slot", chunk.ErrNoSpace, s.name)
			}
		}
		list = append(list, s.next)
		s.next++
		if s.next%chunk.PartBlocks == 0 {
			s.next = 0
		}
	}
	return list, nil
}

// fillHoles appends holes to list until it has length end or none are left. It visits the regions
// round-robin, so that holes accumulate between visits. mu must be held.
func (s *Space) fillHoles(list []Addr, end int) []Addr {
	for ; s.holes > 0; s.filling = (s.filling + 1) % len(s.regions) {
		r := &s.regions[s.filling]
		if r.unfilled == 0 {
			s.fillable = nil
			continue
		}
		if s.fillable == nil {
			c, err := s.read(s.filling, r.summary)
			if err != nil {
				s.doubt(s.filling, err)
				continue
			}
			s.fillable = c.allHoles(s.filling)
		}
		for ; len(s.fillable) > 0; s.fillable = s.fillable[1:] {
			slot := s.fillable[0].slot
			if _, pinned := s.pinned[slot]; pinned {
				continue
			}
			for holes := s.fillable[0].blocks &^ s.held[slot]; holes != 0; holes &= holes - 1 {
				if len(list) == end {
					return list
				}
				list = append(list, First(slot)+Addr(bits.TrailingZeros64(holes)))
				s.hold(slot, holes&-holes)
				s.setUnfilled(r, max(r.unfilled, 1)-1)
			}
		}
		s.setUnfilled(r, 0)
		s.fillable = nil
	}
	return list
}

// Holes returns the blocks of a slot that ClaimHoles would allocate now.
func (s *Space) Holes(slot slots.ID) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.holesOf(slot)
}

// ClaimHoles allocates those of the given blocks of a slot that are holes, and returns them. Each
// must be passed to [Changes.Add].
func (s *Space) ClaimHoles(slot slots.ID, blocks uint64) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	blocks &= s.holesOf(slot)
	if blocks != 0 {
		s.hold(slot, blocks)
		r := &s.regions[slot/regionSlots]
		s.setUnfilled(r, r.unfilled-min(r.unfilled, uint16(bits.OnesCount64(blocks))))
	}
	return blocks
}

// holesOf returns the holes of a slot that may be allocated. mu must be held.
func (s *Space) holesOf(slot slots.ID) uint64 {
	n, _ := regionOf(slot)
	if _, pinned := s.pinned[slot]; pinned || n >= len(s.regions) || s.regions[n].holes == 0 {
		return 0
	}
	c, err := s.read(n, s.regions[n].summary)
	if err != nil {
		s.doubt(n, err)
		return 0
	}
	return c.holes(int(slot%regionSlots)) &^ s.held[slot]
}

func (s *Space) setUnfilled(r *region, holes uint16) {
	s.holes += int64(holes) - int64(r.unfilled)
	r.unfilled = holes
}

// read returns the saved counts of region n.
func (s *Space) read(n int, saved summary) (c *counts, err error) {
	err = s.db.View(func(tx *bbolt.Tx) error {
		c = s.load(tx, n, saved)
		return nil
	})
	return c, err
}

// doubt withdraws region n from allocation. mu must be held.
func (s *Space) doubt(n int, why error) {
	s.extend(n)
	r := &s.regions[n]
	if !r.doubtful {
		s.log.Error("reference counts are inconsistent; the region will not be reused", "file", s.name, "region", n, "err", why)
		s.doubts[n] = struct{}{}
	}
	r.summary = summary{doubtful: true}
	s.setUnfilled(r, 0)
}

// Usage describes a space as of the last checkpoint, in blocks.
type Usage struct {
	Used   int64 // blocks with a reference
	Shared int64 // references beyond the first to each block
	Holes  int64 // holes that are not yet filled
}

// Usage returns the usage of the space.
func (s *Space) Usage() Usage {
	s.mu.Lock()
	defer s.mu.Unlock()
	return Usage{s.totals.blocks, s.totals.references - s.totals.blocks, s.holes}
}

// Epoch returns a number that changes before blocks are reused. If it is the same after a read as
// before the block's address was looked up, the read returned that block.
func (s *Space) Epoch() uint64 { return s.epoch.Load() }

// Truncated reports whether the files ended before a referenced slot when they were opened.
func (s *Space) Truncated() bool { return s.truncated }
