package index

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
)

// A Query selects the blocks that [Table.Lives] counts.
type Query struct {
	Volume chunk.VolumeID
	Turns  []space.Turn
	Wanted func(index uint32) bool // must depend only on the chunk's copyset
}

// A sum caches the saved counts of the shards that a query wants. Table.counting guards it.
type sum struct {
	turns  []space.Turn
	shards map[chunk.CopysetID]sample // all saved shards of the volume
	lives  space.Lives

	stale     []chunk.CopysetID // wanted shards with stale corrections, in the order of their recount
	next      uint32            // the chunk of stale[0] at which the recount continues
	unsettled int               // leading elements of stale that were stale when the sum was loaded
}

// A sample is a chunk of a shard, which shows whether a query wants that shard.
type sample struct {
	index  uint32
	wanted bool
}

// maxSummed bounds the total size of the sums, in lifetimes.
const maxSummed = 1 << 19

func (s *sum) size() int { return 16 + len(s.shards) + len(s.lives) }

// answers reports whether s, which may be nil, is the sum for q.
func (s *sum) answers(q Query) bool {
	if s == nil || !slices.Equal(s.turns, q.Turns) {
		return false
	}
	for _, shard := range s.shards {
		if shard.wanted != q.Wanted(shard.index) {
			return false
		}
	}
	return true
}

// Lives counts a volume's blocks by lifetime, without reading the disk. It returns nil if Recount
// must run first. If stale is set, Recount would refine the result.
//
// The counts include deleted chunks until the next checkpoint. Changes of sharing, and writes to a
// chunk with a correction, are attributed to their lifetimes after the next checkpoint. Until then, inherited
// blocks are [space.Recent]. They never count as the volume's own.
func (t *Table) Lives(q Query) (lives space.Lives, stale bool) {
	t.counting.Lock()
	defer t.counting.Unlock()
	s := t.sums[q.Volume]
	if !s.answers(q) || s.unsettled > 0 {
		return nil, true
	}
	lives = maps.Clone(s.lives)
	corrected := len(s.turns) > 0
	for life := range lives {
		corrected = corrected || life.Owners > 0
	}
	var inherited inheritance
	t.mu.Lock()
	for _, unsaved := range []deltas{t.savingCounts, t.counts} {
		for _, d := range unsaved[q.Volume] {
			if q.Wanted(d.index) {
				d.addTo(lives, 1)
				for seq, n := range d.inherited {
					inherited[seq] += n
				}
			}
		}
	}
	if corrected && len(t.counts[q.Volume]) > 0 {
		t.freeing.Store(true)
	}
	if len(s.stale) > 0 {
		t.alter(q.Volume)
	}
	t.mu.Unlock()
	removeDeficits(lives)
	markRecent(lives, inherited)
	return lives, len(s.stale) > 0
}

// markRecent marks inherited blocks, which their writer has counted as unshared.
func markRecent(lives space.Lives, inherited inheritance) {
	if inherited == (inheritance{}) {
		return
	}

	byEnd := func(a, b space.Life) int { return cmp.Compare(a.Until, b.Until) }
	for _, life := range slices.SortedFunc(maps.Keys(lives), byEnd) {
		if life.From > chunk.FlattenSeq || life.Owners > 1 {
			continue
		}
		n := min(lives[life], inherited[life.From])
		inherited[life.From] -= n
		addLife(lives, life, -n)
		addLife(lives, space.Life{From: life.From, Until: life.Until, Owners: 2, Rank: space.Recent}, n)
	}
}

// removeDeficits removes negative counts, which mean that a writer has subtracted blocks that a
// stale correction had moved. It takes them from the shared blocks of the same lifetime, and the rest
// from other lifetimes of the same layer, so that the total stays exact.
func removeDeficits(lives space.Lives) {
	deficits := make(map[space.Life]uint64)
	for life, n := range lives {
		if int64(n) < 0 {
			deficits[life] = -n
			delete(lives, life)
		}
	}
	for life, n := range lives {
		unshared := space.Life{From: life.From, Until: life.Until}
		if taken := min(n, deficits[unshared]); taken > 0 {
			deficits[unshared] -= taken
			addLife(lives, life, -taken)
		}
	}
	byLayer := make(map[chunk.Seq]uint64)
	for life, n := range deficits {
		byLayer[life.From] += n
	}
	for life, n := range lives {
		if taken := min(n, byLayer[life.From]); taken > 0 {
			byLayer[life.From] -= taken
			addLife(lives, life, -taken)
		}
	}
}

// Recount loads the saved counts for q, and recomputes stale corrections until the deadline. update
// runs a write transaction. No Capture may be in progress, and calls must not overlap.
func (t *Table) Recount(q Query, deadline time.Time, update func(func(*bbolt.Tx) error) error) (err error) {
	t.counting.Lock()
	if !t.sums[q.Volume].answers(q) {
		t.dropSum(q.Volume)
	}
	s := t.sums[q.Volume]
	t.counting.Unlock()
	if s == nil {
		if s, err = t.loadSum(q, update); err != nil {
			return err
		}
	}
	r := recount{changes: make(map[shard]space.Lives)}
	stale, next := s.stale, s.next
	// A shard that is listed again must wait until its first recount is saved.
	for done := true; done && len(stale) > 0 && !slices.Contains(s.stale[:len(s.stale)-len(stale)], stale[0]); {
		if next, done, err = t.recountShard(&r, shard{q.Volume, stale[0]}, q.Turns, next, deadline); err != nil {
			return err
		} else if done {
			stale = stale[1:]
		}
	}
	if len(r.batch) > 0 {
		if err := update(r.save); err != nil {
			return err
		}
	}
	t.counting.Lock()
	defer t.counting.Unlock()
	t.dropSum(q.Volume)
	for _, change := range r.changes {
		addLives(s.lives, change, 1)
	}
	s.stale, s.next, s.unsettled = stale, next, max(0, s.unsettled-(len(s.stale)-len(stale)))
	t.keepSum(q.Volume, s)
	return nil
}

// loadSum returns a new sum for q.
func (t *Table) loadSum(q Query, update func(func(*bbolt.Tx) error) error) (*sum, error) {
	s := &sum{turns: slices.Clone(q.Turns), shards: make(map[chunk.CopysetID]sample), lives: make(space.Lives)}
	var turned, unranked bool
	err := t.db.View(func(tx *bbolt.Tx) error {
		unranked = hasUnranked(tx, q)
		turned = hasLayers(tx, volumeKey(q.Volume)) && !slices.Equal(savedTurns(tx, q.Volume), q.Turns)
		return nil
	})
	if err == nil && turned {
		err = update(func(tx *bbolt.Tx) error { return setTurns(tx, q.Volume, q.Turns) })
	}
	if err == nil && unranked {
		err = update(func(tx *bbolt.Tx) error { return markVolume(tx, q.Volume) })
	}
	if err != nil {
		return nil, err
	}
	return s, t.db.View(func(tx *bbolt.Tx) error {
		for copyset, index := range shardsOf(tx, q.Volume) {
			s.shards[copyset] = sample{index, q.Wanted(index)}
			if !s.shards[copyset].wanted {
				continue
			}
			of := shard{q.Volume, copyset}
			readCounts(tx, of, s.lives)
			if bucketStale.HasPrefix(tx, of.key()) {
				s.stale, s.unsettled = append(s.stale, copyset), s.unsettled+1
			}
		}
		return nil
	})
}

// dropSum removes a volume's sum from the cache, and returns it or nil. counting must be held.
func (t *Table) dropSum(volume chunk.VolumeID) *sum {
	s := t.sums[volume]
	if s != nil {
		t.summed -= s.size()
		delete(t.sums, volume)
	}
	return s
}

// keepSum caches a sum, and evicts others if there are too many. counting must be held.
func (t *Table) keepSum(volume chunk.VolumeID, s *sum) {
	for other := range t.sums {
		if t.summed+s.size() <= maxSummed {
			break
		}
		t.dropSum(other)
	}
	t.sums[volume], t.summed = s, t.summed+s.size()
}

// savedCounts updates the sums after a checkpoint.
func (t *Table) savedCounts(u *Capture) {
	t.counting.Lock()
	defer t.counting.Unlock()
	for volume, of := range u.counts {
		s := t.dropSum(volume)
		for copyset, d := range of {
			if s == nil {
				break
			} else if sample, known := s.shards[copyset]; !known || *d.inherited != (inheritance{}) {
				s = nil // the next query then waits for the corrections
			} else if sample.wanted {
				d.addTo(s.lives, 1)
			}
		}
		if s != nil {
			t.keepSum(volume, s)
		}
	}
	for of := range u.emptied {
		t.dropSum(of.volume)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.savingCounts = nil
	for i := range u.garbage {
		t.alter(u.garbage[i].ref.Volume)
	}
	for of := range u.stale {
		t.alter(of.volume)
		// The recount of stale[0] may have passed the chunks that were marked.
		if s := t.sums[of.volume]; s != nil && s.shards[of.copyset].wanted && !slices.Contains(s.stale[min(1, len(s.stale)):], of.copyset) {
			s.stale = append(s.stale, of.copyset)
		}
	}
}

// alter records that the counts of a volume may have changed. mu must be held.
func (t *Table) alter(volume chunk.VolumeID) {
	t.edits++
	t.altered[volume] = t.edits
}

// Altered returns, in ascending order, the volumes whose counts may have changed after the call
// that returned since.
func (t *Table) Altered(since uint64) (volumes []chunk.VolumeID, now uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.altered, func(_ chunk.VolumeID, at uint64) bool { return at <= since })
	return slices.Sorted(maps.Keys(t.altered)), t.edits
}
