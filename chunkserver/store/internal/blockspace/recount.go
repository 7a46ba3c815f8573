package blockspace

import (
	"encoding/binary"
	"maps"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// A lost index record leaks its references. They are found by mark and sweep, while the space is in
// use. The caller counts the saved references piece by piece, and the space adds those that
// checkpoints save meanwhile. The result may be too high, but never too low.

// Mark makes each checkpoint add its new references to a, or stops that if a is nil. The caller may
// use a only while no checkpoint is in progress.
func (s *Space) Mark(a *Audit) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.marking = a
}

func (a *Audit) addAll(list []extent) {
	for _, e := range list {
		a.region(int(e.slot/regionSlots)).add(int(e.slot%regionSlots), e.blocks)
	}
}

// Sweep adds to leaked the removal of each saved reference that a does not have, and returns the
// next region to sweep, or 0 after the last. It sweeps up to limit regions, and empties them in a. No
// checkpoint may be in progress.
func (s *Space) Sweep(a *Audit, from, limit int, leaked *Changes) (next int, err error) {
	s.mu.Lock()
	total := len(s.regions)
	regions := slices.Clone(s.regions[min(from, total):min(from+limit, total)])
	s.mu.Unlock()
	for i, r := range regions {
		saved, err := s.read(from+i, r.summary)
		if err != nil {
			return 0, err
		}
		saved.subtract(a.region(from + i))
		delete(a.regions, from+i)
		if !r.doubtful {
			leaked.removed = saved.appendExtents(leaked.removed, from+i)
		}
	}
	if from+limit >= total {
		return 0, nil
	}
	return from + limit, nil
}

// subtract lowers the counts by those of other, but not below 0.
func (c *counts) subtract(other *counts) {
	for _, e := range other.appendExtents(nil, 0) {
		c.remove(int(e.slot), e.blocks)
	}
}

// appendExtents appends the blocks of region n, each as many times as it is counted.
func (c *counts) appendExtents(list []extent, n int) []extent {
	for k := range c.planes {
		for i, blocks := range c.planes[k] {
			for repeat := 0; blocks != 0 && repeat < 1<<k; repeat++ {
				list = append(list, extent{slotOf(n, i), blocks})
			}
		}
	}
	return list
}

// Append adds the changes in other to c.
func (c *Changes) Append(other *Changes) {
	c.added, c.removed = append(c.added, other.added...), append(c.removed, other.removed...)
}

// CountBucket returns the bucket that [Space.Rebuild] takes from a corrupt database.
func (s *Space) CountBucket() kv.Bucket { return s.countBucket }

// Rebuild saves the references in a to a new database. If old is not nil, the references that only
// its counts have are kept too. The space must be empty, and cannot be used afterward.
func (s *Space) Rebuild(a *Audit, old *kv.Remains, pinned map[slots.ID]struct{}) error {
	if old != nil {
		err := old.Each(s.countBucket, func(key, value []byte) error {
			n, saved := int(binary.BigEndian.Uint32(key)), decodeCounts(value)
			saved.subtract(a.region(n))
			a.addAll(saved.appendExtents(nil, n))
			a.region(n).sparse = saved.sparse
			return nil
		})
		if err != nil {
			return err
		}
	}
	u := &Update{Pinned: pinned, regions: make(map[int]updated)}
	for some := range slices.Chunk(slices.Sorted(maps.Keys(a.regions)), 16*groupRegions) {
		err := s.db.Update(func(tx *bbolt.Tx) error {
			for _, n := range some {
				sum, totals := a.regions[n].summarize()
				s.extend(n)
				u.regions[n] = updated{summary: sum}
				u.totals.blocks += totals.blocks
				u.totals.references += totals.references
				if err := s.countBucket.Put(tx, key(n), a.regions[n].encode()); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	s.saved = 0
	return s.db.Update(func(tx *bbolt.Tx) error { return s.saveSummaries(tx, u) })
}
