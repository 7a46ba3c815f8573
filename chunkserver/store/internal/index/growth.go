package index

import (
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Growth returns how many of some blocks of a part need new space if they are written. The others replace a block
// that the layer holds alone. It returns [ErrWouldBlock] if the part's record is not cached.
func (t *Table) Growth(of chunk.Part, blocks uint64) (int, error) {
	p, err := t.lookup(of.Ref, int(of.Part), false)
	if err != nil {
		return 0, err
	}
	c, err := t.lock(of.Ref, false)
	if err != nil {
		return 0, err
	}
	mayShare := c.inherits && of.Seq <= 1
	t.unlock()

	var e Entry
	p.decode(of.Seq, &e)
	growth := bits.OnesCount64(blocks)
	alone := func(at Location) bool { return at < Missing || at >= Buffered }
	if mayShare {
		alone = t.unshared()
	}
	for j := range Each(blocks & e.Data) {
		if alone(e.Locations[j]) {
			growth--
		}
	}
	return growth, nil
}

// unshared returns a function that reports whether a location is known to have one reference at most.
func (t *Table) unshared() func(Location) bool {
	counted := !t.linking.Load() && !t.savingLinks.Load()
	counter := t.data.Counter()
	return func(at Location) bool {
		a, stored := at.Addr()
		return counted && (at >= Buffered || stored && counter.Count(a) <= 1)
	}
}
