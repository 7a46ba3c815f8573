package index

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
)

// A tally counts the blocks of one volume by lifetime. The first query reads all records of the
// volume. After that, each change notes the previous record of its part, and the tally is corrected
// by the difference, so the cost follows the writes.
type tally struct {
	volume    chunk.VolumeID
	turns     []space.Turn
	relatives bool
	sharing   uint64 // of the data space when the count began
	lives     space.Lives

	// Table.mu guards the rest.
	next     uint64                     // the first chunk that is not counted yet
	copysets map[chunk.CopysetID]sample // those with chunks of the volume
	previous map[partKey]notedRecord    // the counted record of each changed part
}

// A sample is a chunk of a copyset, which shows whether queries want that copyset.
type sample struct {
	index           uint32
	decided, wanted bool
}

type partKey struct {
	index uint32
	part  uint8
}

type notedRecord struct {
	record
	copyset chunk.CopysetID
}

const (
	// maxNoted bounds the changed parts of a tally whose first count has not finished.
	maxNoted = 1 << 16
	// maxTallied bounds the lifetimes of all tallies. Further volumes are counted at each query.
	maxTallied = 1 << 20
)

// note records that part i of c had the record old. mu must be held. y may be nil.
func (y *tally) note(c *state, i int, old record) {
	if y == nil {
		return
	}
	s, known := y.copysets[c.copyset]
	if !known {
		y.copysets[c.copyset] = sample{index: c.ref.Index}
	}
	key := partKey{c.ref.Index, uint8(i)}
	if _, noted := y.previous[key]; noted || s.decided && !s.wanted {
		return
	}
	if uint64(c.ref.Index) >= y.next {
		old = record{} // the first count will skip this part
	} else if len(old.head) == 0 {
		old.rest = slices.Clone(old.rest) // lets its page be evicted
	}
	y.previous[key] = notedRecord{old, c.copyset}
}

// A Query selects the blocks that [Table.Lives] counts.
type Query struct {
	Volume    chunk.VolumeID
	Turns     []space.Turn
	Relatives bool                    // other volumes may share its blocks
	Wanted    func(index uint32) bool // must depend only on the chunk's copyset
}

// Lives counts a volume's blocks by lifetime. If that is not finished by the deadline, it returns
// no counts and a chunk other than 0, and the next call continues.
func (t *Table) Lives(q Query, deadline time.Time) (lives space.Lives, next uint32, err error) {
	t.counting.Lock()
	defer t.counting.Unlock()
	y := t.tallyFor(q)
	if next, err = t.countChunks(y, q, deadline); err == nil && next == 0 {
		t.decide(y, q)
		err = t.fold(y)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	tallied := 0
	for _, other := range t.tallies {
		tallied += len(other.lives) + len(other.copysets)
	}
	if err != nil || next == 0 && (tallied > maxTallied || len(y.copysets) == 0) {
		delete(t.tallies, q.Volume)
	}
	if y.relatives && y.sharing != t.data.Sharing() {
		t.alter(q.Volume)
	}
	if err != nil || next != 0 {
		return space.Lives{}, next, err
	}
	return maps.Clone(y.lives), 0, nil
}

// tallyFor returns the volume's tally if it can answer q, and otherwise a new one.
func (t *Table) tallyFor(q Query) *tally {
	t.mu.Lock()
	defer t.mu.Unlock()
	y := t.tallies[q.Volume]
	valid := y != nil && slices.Equal(y.turns, q.Turns) && y.relatives == q.Relatives &&
		(!y.relatives || y.next < allIndices || y.sharing == t.data.Sharing())
	if valid {
		for _, s := range y.copysets {
			valid = valid && (!s.decided || s.wanted == q.Wanted(s.index))
		}
	}
	if !valid {
		y = &tally{
			volume: q.Volume, turns: slices.Clone(q.Turns), relatives: q.Relatives, sharing: t.data.Sharing(), lives: make(space.Lives),
			copysets: make(map[chunk.CopysetID]sample), previous: make(map[partKey]notedRecord),
		}
		t.tallies[q.Volume] = y
	}
	return y
}

// decide records which of the new copysets q wants.
func (t *Table) decide(y *tally, q Query) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, s := range y.copysets {
		if !s.decided {
			y.copysets[id] = sample{s.index, true, q.Wanted(s.index)}
		}
	}
}

// countChunks continues the first count.
func (t *Table) countChunks(y *tally, q Query, deadline time.Time) (next uint32, err error) {
	counter := t.newCounter(y, 1)
	defer counter.flush()
	first := y.next
	for index, err := range t.chunksWithin([]chunk.VolumeID{y.volume}, first, allIndices) {
		if err != nil {
			return 0, err
		}
		if uint64(index) > first && time.Now().After(deadline) {
			return index, nil
		}
		epoch := t.pages.Epoch()
		c, err := t.lock(chunk.Ref{Volume: y.volume, Index: index}, true)
		if err != nil {
			return 0, err
		}
		v, parts := c.clone(), uint64(0)
		if len(v.layers) > 0 {
			y.copysets[v.copyset] = sample{index, true, q.Wanted(index)}
		}
		for i := 0; i < chunk.Parts && y.copysets[v.copyset].wanted; i++ {
			if _, noted := y.previous[partKey{index, uint8(i)}]; !noted {
				parts |= 1 << i
			}
		}
		y.next = uint64(index) + 1
		t.unlock()
		if _, err := t.readRecords(&v, parts, func(_ int, r record) { counter.add(r) }); err != nil {
			if t.pages.Epoch() != epoch {
				err = fmt.Errorf("%w: chunk %v was saved while it was counted", chunk.ErrNotReady, v.ref)
			}
			return 0, err
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	y.next = allIndices
	return 0, nil
}

// fold corrects a finished tally by the parts that have changed. counting must be held.
func (t *Table) fold(y *tally) error {
	t.mu.Lock()
	changed, copysets := y.previous, maps.Clone(y.copysets)
	y.previous = make(map[partKey]notedRecord)
	maps.DeleteFunc(changed, func(key partKey, old notedRecord) bool {
		s := copysets[old.copyset]
		if !s.decided {
			y.previous[key] = old // until the next query
		}
		return !s.wanted
	})
	t.mu.Unlock()
	plus, minus := t.newCounter(y, 1), t.newCounter(y, -1)
	for key, old := range changed {
		now, err := t.lookup(chunk.Ref{Volume: y.volume, Index: key.index}, int(key.part), true)
		if err != nil {
			return err
		}
		t.mu.Lock()
		if noted, again := y.previous[key]; again {
			now.record = noted.record // the next fold will subtract this one
		}
		t.mu.Unlock()
		plus.add(now.record)
		minus.add(old.record)
	}
	plus.flush()
	minus.flush()
	maps.DeleteFunc(y.lives, func(_ space.Life, n uint64) bool { return int64(n) <= 0 })
	return nil
}

// foldTallies bounds the memory of the noted records between queries.
func (t *Table) foldTallies() {
	if !t.counting.TryLock() {
		return
	}
	defer t.counting.Unlock()
	t.mu.Lock()
	tallies := slices.Collect(maps.Values(t.tallies))
	t.mu.Unlock()
	for _, y := range tallies {
		failed := y.next == allIndices && t.fold(y) != nil
		t.mu.Lock()
		if failed || len(y.previous) > maxNoted {
			delete(t.tallies, y.volume)
		}
		t.mu.Unlock()
	}
}

// A counter adds records to a tally, or subtracts them. Lifetimes do not depend on positions, so it
// passes any 64 records to package space as the parts of one chunk.
type counter struct {
	tally   *tally
	sign    int64
	owners  *blockspace.Counter // nil unless blocks may be shared
	records []record
}

func (t *Table) newCounter(y *tally, sign int64) *counter {
	c := &counter{tally: y, sign: sign}
	if y.relatives {
		c.owners = t.data.Counter()
	}
	return c
}

func (c *counter) add(r record) {
	if r.len() == 0 {
		return
	}
	if c.records = append(c.records, r); len(c.records) == chunk.Parts {
		c.flush()
	}
}

func (c *counter) flush() {
	var seqs []chunk.Seq
	for _, r := range c.records {
		for e := (rawEntry{}); r.next(&e); {
			if n, found := slices.BinarySearch(seqs, e.seq); !found {
				seqs = slices.Insert(seqs, n, e.seq)
			}
		}
	}
	// Each number of owners has its own layers, in which the other blocks only hide older ones.
	byOwners := make(map[uint32][]space.Layer)
	layersFor := func(owners uint32) []space.Layer {
		if byOwners[owners] == nil {
			byOwners[owners] = make([]space.Layer, len(seqs))
		}
		return byOwners[owners]
	}
	plain := layersFor(0)
	for i, r := range c.records {
		for e := (rawEntry{}); r.next(&e); {
			n, _ := slices.BinarySearch(seqs, e.seq)
			plain[n].Data[i], plain[n].Zero[i] = e.data, e.zero
			if c.owners == nil {
				continue
			}
			e.each(all, func(j int, at Location, _ uint32) {
				if a, stored := at.Addr(); stored {
					if owners := c.owners.Count(a); owners > 1 {
						plain[n].Data[i], plain[n].Zero[i] = plain[n].Data[i]&^(1<<j), plain[n].Zero[i]|1<<j
						layersFor(uint32(owners))[n].Data[i] |= 1 << j
					}
				}
			})
		}
	}
	for owners, layers := range byOwners {
		for n := range layers {
			layers[n].Seq = seqs[n]
			for i := 0; owners != 0 && i < chunk.Parts; i++ {
				layers[n].Zero[i] = (plain[n].Data[i] | plain[n].Zero[i]) &^ layers[n].Data[i]
			}
		}
		for life, blocks := range space.Of(layers, c.tally.turns) {
			life.Owners = owners
			c.tally.lives[life] += uint64(c.sign * int64(blocks))
		}
	}
	c.records = c.records[:0]
}

// alter records that the counts of a volume may have changed. mu must be held.
func (t *Table) alter(volume chunk.VolumeID) {
	t.edits++
	t.altered[volume] = t.edits
}

// alterRelatives records that the owners of shared blocks have changed.
func (t *Table) alterRelatives() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for volume, y := range t.tallies {
		if y.relatives {
			t.alter(volume)
		}
	}
}

// Altered returns, in ascending order, the volumes whose counts may have changed after the call
// that returned since.
func (t *Table) Altered(since uint64) (volumes []chunk.VolumeID, now uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.altered, func(_ chunk.VolumeID, at uint64) bool { return at <= since })
	return slices.Sorted(maps.Keys(t.altered)), t.edits
}
