package index

import (
	"errors"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Growth classifies the blocks of a write to one part. The blocks in neither set replace a block that the write's
// layer holds alone.
type Growth struct {
	New      uint64 // blocks that need space for as long as they exist
	Replaced uint64 // blocks that hide one of an older layer, which a purge then frees

	Covers bool // older layers have data below some blocks of New
	First  bool // the chunk has no layer yet, and so no page in the index
}

// ErrUncounted means that only a checkpoint can tell whether a chunk shares some blocks.
var ErrUncounted = errors.New("the references to the blocks are not counted yet")

// Growth classifies some blocks of a part that are about to be written. views is nil, or lists all views of the volume
// with the head first. Growth returns [ErrWouldBlock] if the part's record is not cached. It returns [ErrUncounted] if
// a block looks unshared, but the chunk may have inherited it since the last checkpoint.
func (t *Table) Growth(of chunk.Part, blocks uint64, views []*chunk.View) (Growth, error) {
	p, err := t.lookup(of.Ref, int(of.Part), false)
	if err != nil {
		return Growth{}, err
	}
	c, err := t.lock(of.Ref, false)
	if err != nil {
		return Growth{}, err
	}
	mayBeShared := c.inherits && of.Seq <= chunk.FlattenSeq
	recentlyInherited := c.inherits && !t.links.isCounted(c.lastLink)
	g := Growth{New: blocks, First: len(c.layers) == 0}
	t.unlock()

	var e Entry
	p.decode(of.Seq, &e)
	alone := func(at Location) bool { return at < Missing || at >= Buffered }
	if mayBeShared {
		alone = t.unshared()
	}
	for j := range Each(blocks & e.Data) {
		if alone(e.Locations[j]) {
			g.New &^= 1 << j
		}
	}
	if someLookAlone := g.New != blocks; someLookAlone && mayBeShared && recentlyInherited {
		return Growth{}, ErrUncounted
	}

	absent := blocks &^ (e.Data | e.Zero)
	if absent == 0 {
		return g, nil
	}
	entries := p.entries(nil)
	if len(views) > 0 && len(p.lost) == 0 {
		g.Replaced = t.headOnly(entries, absent, views)
		g.New &^= g.Replaced
	}
	replacesInherited := func(older rawEntry) bool { return older.seq <= chunk.FlattenSeq && older.data&g.Replaced != 0 }
	if recentlyInherited && slices.ContainsFunc(entries, replacesInherited) {
		return Growth{}, ErrUncounted
	}

	g.Covers = slices.ContainsFunc(entries, func(older rawEntry) bool { return older.data&absent&g.New != 0 })
	return g, nil
}

// headOnly returns those of some blocks whose data the head reads, but no other view and no other volume. It misses
// the references of a clone that was flattened since the last checkpoint. That rarely matters, because the snapshot
// from which the clone was made is among the views until it is deleted.
func (t *Table) headOnly(entries []rawEntry, blocks uint64, views []*chunk.View) (only uint64) {
	byHead, byOthers := make([]uint64, len(entries)), make([]uint64, len(entries))
	reach(entries, views[0].Lineage(), byHead)
	for _, v := range views[1:] {
		reach(entries, v.Lineage(), byOthers)
	}

	alone := t.unshared()
	for n, e := range entries {
		candidates := blocks & e.data & byHead[n] &^ byOthers[n]
		if candidates == 0 {
			continue
		}
		e.each(candidates, func(j int, at Location, _ uint32) {
			if alone(at) {
				only |= 1 << j
			}
		})
	}
	return only
}

// unshared returns a function that reports whether a location had one reference at most at the last checkpoint.
func (t *Table) unshared() func(Location) bool {
	counter := t.data.Counter()
	return func(at Location) bool {
		a, stored := at.Addr()
		return at >= Buffered || stored && counter.Count(a) <= 1
	}
}

// MayHaveData reports whether any view of a chunk can read data from it, or from a volume that it was cloned from.
func (t *Table) MayHaveData(copyset chunk.CopysetID, ref chunk.Ref) (bool, error) {
	ancestors, err := t.Relatives(copyset, ref)
	if err != nil {
		return false, err
	}
	for _, volume := range append(ancestors, ref.Volume) { // oldest first, as a flatten and a purge move blocks
		c, err := t.lock(chunk.Ref{Volume: volume, Index: ref.Index}, true)
		if err != nil {
			return false, err
		}
		found := c.blocks > 0 || c.hasLost
		t.unlock()
		if found {
			return true, nil
		}
	}
	return false, nil
}
