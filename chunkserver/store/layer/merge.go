package layer

import (
	"cmp"
	"math/bits"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Deleting snapshots leaves layers between which no view is left: each view sees all of them, or
// none. Their blocks could as well be in one. As each layer has a file, there would be ever more
// files of a volume whose snapshots come and go.
//
// So blocks move to a younger layer: they are written there like any others, and the next purge
// frees them in the older one, where no view reaches them any more. Nothing but the order of
// these two matters. They never move to an older layer: views that are gone may still be asked
// for, by a gateway that has a flattened clone open, or by a flatten that comes late. Those may lose what
// they see, but must not see more.
//
// Besides those that its views tell apart a chunk may have a number of layers ([Limits].Apart).
// When there are more, the larger half of that number stays, so that little is copied. If it is
// 16, and a few blocks are written between two snapshots, each moves some five times before it
// stays; with a hundred or more, once.

// maxScattered bounds the chunks that are remembered to have too many layers. The next purge
// finds the others.
const maxScattered = 1 << 16

// A Move is what a part of a layer gets from an older one.
type Move struct {
	From, To   chunk.Seq
	Part       int
	Data, Zero uint64 // blocks of the part
}

// Moves plans the merge of a chunk that a purge has left with too many layers. No block moves to a
// layer for which fixed reports true. The plan is valid only while no other operation changes the
// layers below purge.UpTo.
func (t *Table) Moves(purge *chunk.Op, fixed func(chunk.LayerID) bool) (moves []Move, err error) {
	err = t.look(purge.Ref, func(c *column) {
		together := c.together(purge)
		if apart(together) <= t.limits.Apart {
			return
		}
		for _, some := range stay(together, t.limits.Apart/2) {
			moves = append(moves, some.moves(fixed)...)
		}
	})
	return moves, err
}

// A lot is a layer of those that no view tells apart.
type lot struct {
	layer *layer
	shown Set // blocks that no younger one has
	size  int // their number
	stays bool
}

// lots are the layers that no view tells apart, the youngest first. It stays.
type lots []lot

// together groups the frozen layers below purge.UpTo so that purge.Views cannot distinguish the
// layers of a group.
func (c *column) together(purge *chunk.Op) (all []lots) {
	cuts := cuts(purge.Views)
	var hidden Set
	var younger chunk.Seq
	for _, l := range slices.Backward(c.layers) {
		if l.id.Seq >= purge.UpTo || l.empty() {
			continue
		}
		if i, _ := slices.BinarySearch(cuts, l.id.Seq); len(all) == 0 || i < len(cuts) && cuts[i] < younger {
			all, hidden = append(all, nil), Set{}
		}
		younger = l.id.Seq
		one := lot{layer: l}
		l.each(func(i int, p *part) {
			one.shown[i] = p.has() &^ hidden[i]
			one.size += bits.OnesCount64(one.shown[i])
			hidden[i] |= p.has()
		})
		if last := &all[len(all)-1]; one.size > 0 {
			*last = append(*last, one)
		}
	}
	return all
}

// cuts returns the sequence numbers, ascending, that some view tells apart from the next one.
func cuts(views []*chunk.View) (cuts []chunk.Seq) {
	for _, v := range views {
		for _, r := range v.Lineage() {
			if cuts = append(cuts, r.To); r.From > 0 {
				cuts = append(cuts, r.From-1)
			}
		}
	}
	slices.Sort(cuts)
	return slices.Compact(cuts)
}

// apart counts the layers that there need not be.
func apart(all []lots) (n int) {
	for _, some := range all {
		n += max(0, len(some)-1)
	}
	return n
}

// stay decides which layers stay: the youngest of those that no view tells apart, and the
// largest n others.
func stay(all []lots, n int) []lots {
	var others []*lot
	for _, some := range all {
		for i := range some {
			if some[i].stays = i == 0; i > 0 {
				others = append(others, &some[i])
			}
		}
	}
	slices.SortStableFunc(others, func(a, b *lot) int { return cmp.Compare(b.size, a.size) })
	for _, one := range others[:min(len(others), n)] {
		one.stays = true
	}
	return all
}

// moves returns what the layers that don't stay give to the next younger one that does.
func (some lots) moves(fixed func(chunk.LayerID) bool) (moves []Move) {
	var to *layer
	for i := range some {
		one := &some[i]
		if one.stays || to == nil {
			if !fixed(one.layer.id) {
				to = one.layer
			}
			continue
		}
		one.layer.each(func(i int, p *part) {
			if shown := one.shown[i]; shown != 0 {
				moves = append(moves, Move{one.layer.id.Seq, to.id.Seq, i, p.data & shown, p.zero & shown})
			}
		})
	}
	return moves
}

// scattered are chunks of a volume that have too many layers since they were purged.
type scattered struct {
	views  []*chunk.View // as of the latest purge
	upTo   chunk.Seq
	chunks map[uint32]chunk.CopysetID
}

// scatter notes that a purge has left too many layers, if so. The shard's mu must be held.
func (t *Table) scatter(c *column, purge *chunk.Op, copyset chunk.CopysetID) {
	if len(c.layers) <= t.limits.Apart || apart(c.together(purge)) <= t.limits.Apart {
		return
	}
	t.scattering.Lock()
	defer t.scattering.Unlock()
	of := t.scattered[c.ref.Volume]
	if of == nil {
		of = &scattered{chunks: make(map[uint32]chunk.CopysetID)}
		t.scattered[c.ref.Volume] = of
	}
	if purge.UpTo >= of.upTo {
		of.views, of.upTo = purge.Views, purge.UpTo
	}
	if _, known := of.chunks[c.ref.Index]; !known && t.scatters < maxScattered {
		of.chunks[c.ref.Index] = copyset
		t.scatters++
	}
}

// Scattered returns the purges since the last time that have left too many layers.
func (t *Table) Scattered() (purges []chunk.Entry) {
	t.scattering.Lock()
	defer t.scattering.Unlock()
	for volume, of := range t.scattered {
		for index, copyset := range of.chunks {
			op := chunk.Op{Kind: chunk.OpPurge, Ref: chunk.Ref{Volume: volume, Index: index}, Views: of.views, UpTo: of.upTo}
			purges = append(purges, chunk.Entry{Copyset: copyset, Op: op})
		}
	}
	clear(t.scattered)
	t.scatters = 0
	return purges
}
