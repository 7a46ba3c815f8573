package layer

import (
	"cmp"
	"math"
	"math/bits"
	"slices"
	"sync/atomic"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// A Place is the location of one block of a view: a layer, or none if the block is zeros.
// [Table.Locate] returns it.
type Place struct {
	Layer *chunk.LayerID // the same pointer for the same layer; nil for zeros
	Slot  slots.ID       // 0: in the layer's file
	sum   uint32
}

// Matches reports whether content is what the place should have of a block.
func (p Place) Matches(content []byte, block int) bool {
	return chunk.Checksum(content)^mix(*p.Layer, block) == p.sum
}

// Locate tells where blocks of a chunk in a view lie, from first on.
func (t *Table) Locate(view *chunk.View, index uint32, first int, places []Place) error {
	if t.Located(view, index, first, places) {
		return nil
	}
	s := t.shard(index)
	s.mu.Lock()
	defer s.mu.Unlock()
	r, err := s.resolution(view, index)
	if err != nil {
		return err
	}
	r.locate(first, places)
	return nil
}

// Located is Locate for a caller that must not wait: it reports false unless the chunk has been
// located in the view before.
func (t *Table) Located(view *chunk.View, index uint32, first int, places []Place) bool {
	s := t.shard(index)
	s.mu.RLock()
	defer s.mu.RUnlock()
	r := s.resolutions[resolutionKey{view.Key(), index}]
	if r == nil {
		return false
	}
	if !r.used.Load() { // or readers would take the cache line from each other
		r.used.Store(true)
	}
	r.locate(first, places)
	return true
}

// Empty reports whether a chunk in a view is nothing but zeros, at a glance: it may report
// false of one that has become so.
func (t *Table) Empty(view *chunk.View, index uint32) (bool, error) {
	s := t.shard(index)
	s.mu.Lock()
	defer s.mu.Unlock()
	r, err := s.resolution(view, index)
	return err == nil && r.from == &nowhere, err
}

func (r *resolution) locate(first int, places []Place) {
	for i := range places {
		places[i] = Place{}
		if l := r.source(first + i); l != nil {
			places[i] = Place{&l.id, l.slot(first + i), r.from.sums[first+i]}
		}
	}
}

// A resolution maps each block of a chunk in a view to its source layer and checksum. It is built
// once by walking the layers and the view's parents, and is updated when a layer changes, so read
// cost does not depend on depth. The shard's mu guards it.
type resolution struct {
	key     resolutionKey
	view    *chunk.View
	columns []*column   // of the view and its parents, downwards
	layers  []*layer    // those that blocks come from, and some that they came from
	from    *origins    // of each block
	used    atomic.Bool // since it was last considered for dropping
}

// origins tells where blocks come from.
type origins struct {
	at   [chunk.Blocks]uint16 // 0: zeros; else index into the resolution's layers, plus 1
	sums [chunk.Blocks]uint32 // as the layer has them: looking there would wait for memory a second time
}

// nowhere is what all resolutions have of which every block is zeros: a volume may have
// far more such chunks than others. Invariant: it is never changed.
var nowhere origins

// take notes that a block comes from the layer with a number, which is not 0.
func (r *resolution) take(block int, number uint16, sum uint32) {
	if r.from == &nowhere {
		r.from = new(origins)
	}
	r.from.at[block], r.from.sums[block] = number, sum
}

// size is what r takes in memory, nearly.
func (r *resolution) size() int64 {
	if r.from == &nowhere {
		return emptySize
	}
	return emptySize + originsSize
}

type resolutionKey struct {
	view  string // chunk.View.Key
	index uint32
}

// Estimates of what things take in memory, in bytes.
const (
	emptySize   = 512 // a resolution without origins
	originsSize = (2 + 4) * chunk.Blocks
)

// resolution returns the resolution of a chunk in a view. mu must be held for
// writing.
func (s *shard) resolution(view *chunk.View, index uint32) (*resolution, error) {
	key := resolutionKey{view.Key(), index}
	if r := s.resolutions[key]; r != nil {
		r.used.Store(true)
		return r, nil
	}
	r := &resolution{key: key, view: view, from: &nowhere}
	unresolved := allBlocks()
	for v := view; v != nil; v = v.Parent() {
		c, err := s.column(chunk.Ref{Volume: v.Volume(), Index: index})
		if err != nil {
			return nil, err
		}
		r.columns = append(r.columns, c)
		r.descend(c, v.Lineage(), unresolved)
	}
	for _, c := range r.columns {
		c.dependents[r] = struct{}{}
	}
	r.used.Store(true)
	s.resolutions[key] = r
	s.grow(r.size())
	s.trim()
	return r, nil
}

// descend resolves what the layers of c have of the blocks in unresolved, and
// takes that out of it.
func (r *resolution) descend(c *column, lineage chunk.Lineage, unresolved *Set) {
	eachSeen(c, lineage, func(l *layer) {
		var number uint16
		l.each(func(i int, p *part) {
			for m := p.data & unresolved[i]; m != 0; m &= m - 1 {
				if number == 0 {
					number, _ = r.number(l)
				}
				in := bits.TrailingZeros64(m)
				r.take(i*chunk.PartBlocks+in, number, p.sums[in])
			}
			unresolved[i] &^= p.has()
		})
	})
}

// eachSeen calls fn for the layers of c that the lineage sees, youngest first.
func eachSeen(c *column, lineage chunk.Lineage, fn func(*layer)) {
	for _, r := range slices.Backward(lineage) {
		i, found := c.find(r.To)
		if !found {
			i--
		}
		for ; i >= 0 && c.layers[i].id.Seq >= r.From; i-- {
			fn(c.layers[i])
		}
	}
}

// number returns what stands for l in r.at. It reports false when the numbers
// have run out.
func (r *resolution) number(l *layer) (uint16, bool) {
	for i := len(r.layers) - 1; i >= 0; i-- {
		if r.layers[i] == l {
			return uint16(i + 1), true
		}
	}
	if len(r.layers) == math.MaxUint16 {
		return 0, false
	}
	r.layers = append(r.layers, l)
	return uint16(len(r.layers)), true
}

// update resolves n blocks again after layer l of c has changed them. It reports false if r must be
// dropped.
func (r *resolution) update(c *column, l *layer, first, n int) bool {
	for i, v := 0, r.view; v != nil; i, v = i+1, v.Parent() {
		if r.columns[i] != c || !v.Lineage().Sees(l.id.Seq) {
			continue
		}
		for b := first; b < first+n; b++ {
			if !r.resolve(b) {
				return false
			}
		}
		return true
	}
	return true
}

// resolve looks for one block from the top.
func (r *resolution) resolve(block int) bool {
	if r.from.at[block] != 0 {
		r.from.at[block] = 0
	}
	for i, v := 0, r.view; v != nil; i, v = i+1, v.Parent() {
		c := r.columns[i]
		for j := len(c.layers) - 1; j >= 0; j-- {
			l := c.layers[j]
			data, zero, sum := l.state(block)
			if !data && !zero || !v.Lineage().Sees(l.id.Seq) {
				continue
			}
			if zero {
				return true
			}
			number, ok := r.number(l)
			if ok {
				r.take(block, number, sum)
			}
			return ok
		}
	}
	return true
}

// most returns the layer that most blocks come from, the one with the least number
// if there are several; nil if all are zeros.
func (r *resolution) most() (most *layer) {
	counts := make([]int, len(r.layers)+1)
	for _, at := range r.from.at {
		counts[at]++
	}
	n := 0
	for i, l := range r.layers {
		if count := counts[i+1]; count > n || count == n && n > 0 && before(l.id, most.id) {
			most, n = l, count
		}
	}
	return most
}

// before orders the layers of chunks with one index.
func before(a, b chunk.LayerID) bool {
	return cmp.Or(cmp.Compare(a.Ref.Volume, b.Ref.Volume), cmp.Compare(a.Seq, b.Seq)) < 0
}

// hidden adds to found those of some blocks, all of which the view shows as zeros, that
// a layer which it sees has data of.
func (r *resolution) hidden(some, found *Set) {
	for i, v := 0, r.view; v != nil; i, v = i+1, v.Parent() {
		eachSeen(r.columns[i], v.Lineage(), func(l *layer) {
			l.each(func(i int, p *part) {
				if some[i] != 0 {
					found[i] |= p.data & some[i]
				}
			})
		})
	}
}

// source returns the layer that a block comes from; nil for zeros.
func (r *resolution) source(block int) *layer {
	if at := r.from.at[block]; at != 0 {
		return r.layers[at-1]
	}
	return nil
}
