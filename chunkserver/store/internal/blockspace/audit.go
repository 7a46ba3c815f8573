package blockspace

import (
	"fmt"
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// maxRemembered bounds the regions that a Counter keeps in memory.
const maxRemembered = 1024

// A Counter reads saved reference counts, and remembers the regions that it has read. It is not
// safe for concurrent use.
type Counter struct {
	space   *Space
	epoch   uint64
	regions map[int]*counts // nil for a region that cannot be read
}

// Counter returns a new Counter.
func (s *Space) Counter() *Counter {
	return &Counter{space: s, epoch: s.Epoch(), regions: make(map[int]*counts)}
}

// Outdated reports whether a checkpoint has completed since c was created.
func (c *Counter) Outdated() bool { return c.epoch != c.space.Epoch() }

// Count returns the number of references to a block as of a recent checkpoint.
func (c *Counter) Count(a Addr) int {
	n, _ := c.Alike(a.Slot(), a.bit())
	return n
}

// Alike returns the Count of the first of some blocks of a slot, and those of them that have the same.
func (c *Counter) Alike(slot slots.ID, blocks uint64) (n int, alike uint64) {
	first, alike := blocks&-blocks, blocks
	planes := c.planesOf(slot)
	for k := range planes {
		if word := planes[k][slot%regionSlots]; word&first != 0 {
			n, alike = n+1<<k, alike&word
		} else {
			alike &^= word
		}
	}
	return n, alike
}

// Shared returns the blocks of a slot whose Count exceeds 1.
func (c *Counter) Shared(slot slots.ID) (blocks uint64) {
	planes := c.planesOf(slot)
	for k := 1; k < len(planes); k++ {
		blocks |= planes[k][slot%regionSlots]
	}
	return blocks
}

// planesOf returns the saved counts of a slot's region. There are none if it cannot be read.
func (c *Counter) planesOf(slot slots.ID) [][regionSlots]uint64 {
	n := int(slot / regionSlots)
	saved, known := c.regions[n]
	if !known {
		if len(c.regions) == maxRemembered {
			clear(c.regions)
		}
		saved, _ = c.space.read(n, summary{free: all})
		c.regions[n] = saved
	}

	if saved == nil {
		return nil
	}
	return saved.planes
}

// Confirm checks that a block is counted or held. The caller must have found a reference to it
// after the Counter was created. If the block is neither, its region becomes doubtful. Confirm
// reports each region only once.
func (c *Counter) Confirm(a Addr) error {
	if c.Count(a) > 0 {
		return nil
	}
	s, n := c.space, int(a.Slot()/regionSlots)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.held[a.Slot()]&a.bit() != 0 || s.Epoch() != c.epoch || n < len(s.regions) && s.regions[n].doubtful {
		return nil
	}
	err := fmt.Errorf("%w: block %d of %s is referenced, but counted as free", chunk.ErrDamaged, a, s.name)
	s.doubt(n, err)
	return err
}

// Doubt withdraws the region that contains a from allocation.
func (s *Space) Doubt(a Addr, why error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.doubt(int(a.Slot()/regionSlots), why)
}

// An Audit recounts all references of a space. It takes 32 MiB of memory per TiB of unshared data.
type Audit struct{ regions map[int]*counts }

func (a *Audit) region(n int) *counts {
	if a.regions == nil {
		a.regions = make(map[int]*counts)
	}
	if a.regions[n] == nil {
		a.regions[n] = new(counts)
	}
	return a.regions[n]
}

// Add counts a reference.
func (a *Audit) Add(addr Addr) {
	a.region(int(addr.Slot()/regionSlots)).add(int(addr.Slot()%regionSlots), addr.bit())
}

// Compare reports each region whose saved counts, with the pending changes, differ from the audit.
// No checkpoint may run during the audit.
func (s *Space) Compare(a *Audit, pending *Changes, report func(error)) {
	var added Audit
	for _, e := range pending.removed {
		a.region(int(e.slot/regionSlots)).add(int(e.slot%regionSlots), e.blocks)
	}
	s.mu.Lock()
	regions := slices.Clone(s.regions)
	s.mu.Unlock()
	for _, e := range pending.added {
		n := int(e.slot / regionSlots)
		if !a.region(n).remove(int(e.slot%regionSlots), e.blocks) {
			added.region(n) // counted, but not referenced
		}
	}
	for n, r := range regions {
		if r.free != all {
			a.region(n)
		}
	}
	for _, n := range slices.Sorted(maps.Keys(a.regions)) {
		sum := summary{free: all}
		if n < len(regions) {
			sum = regions[n].summary
		}
		saved, err := s.read(n, sum)
		if err != nil {
			report(err)
			continue
		}
		found := a.regions[n]
		found.sparse = saved.sparse
		want, _ := saved.summarize()
		want.exclusive = want.exclusive && sum.exclusive
		if want != sum || added.regions[n] != nil || !slices.Equal(found.encode(), saved.encode()) {
			report(fmt.Errorf("%w: the reference counts of slots %d to %d of %s do not match the index", chunk.ErrDamaged, slotOf(n, 0), slotOf(n, regionSlots-1), s.name))
		}
	}
}
