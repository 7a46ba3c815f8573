// Package purgeviews shortens the views of a purge, because each replica journals them once for every chunk.
//
// A lineage has one range for each rollback or failed draft in its history, and each snapshot repeats the ranges of
// the one before it. A purge does not need those repetitions. Suppose that a view sees all layers that an older view
// sees. If it reads a block from one of those layers, then the older view reads the same block, and so already keeps
// it. The newer view therefore needs to list only the layers that it adds.
//
// The result depends only on the views. It would be shorter if it omitted the layers that the primary lacks. But a
// primary with a corrupt index would then make the intact replicas free live data.
//
// # Why the same blocks stay
//
// A shortened view still reads each block that the original read from an added layer. So a replica never frees more
// than with the original views, whatever layers it has. It would keep more only if an omitted layer hid a block of a
// listed one. The omitted layers are older than the listed ones, with three exceptions:
//
//   - Every lineage must list layer 0. A second operation purges that layer, with views that are not shortened.
//   - A view may add layer 1, which a flatten fills. Such a view is not shortened.
//   - A view may add old gaps that the metadata has merged. It merges only gaps whose layers are already purged.
package purgeviews

import (
	"cmp"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// minSaving is the number of bytes that are worth a second operation.
const minSaving = chunk.BlockSize

// Shorten returns operations that together free the same blocks as a valid purge. Each of them is also safe alone.
func Shorten(purge chunk.Op) []chunk.Op {
	oldestFirst := slices.SortedStableFunc(slices.Values(purge.Views), func(a, b *chunk.View) int {
		return cmp.Compare(end(a.Lineage()), end(b.Lineage()))
	})

	var shortened, bases []*chunk.View // a base extends no other view
	for i, view := range oldestFirst {
		if i == 0 || !extends(view.Lineage(), oldestFirst[i-1].Lineage()) {
			bases = append(bases, view)
		} else {
			view = additions(view, oldestFirst[i-1])
		}
		shortened = append(shortened, view)
	}
	if size(purge.Views)-size(shortened)-size(bases) < minSaving {
		return []chunk.Op{purge}
	}

	allLayers, layerZero := purge, purge
	allLayers.Views = shortened
	layerZero.Views, layerZero.UpTo = bases, 0
	return []chunk.Op{layerZero, allLayers}
}

// end returns the newest layer that a lineage sees.
func end(l chunk.Lineage) chunk.Seq { return l[len(l)-1].To }

// extends reports whether newer sees all layers that older sees, and does not add layer 1.
func extends(newer, older chunk.Lineage) bool {
	return len(subtract(older, newer)) == 0 && newer.Sees(1) == older.Sees(1)
}

// additions returns a view of layer 0 and of the layers that newer adds to older. If that view would save
// no range, it returns newer.
func additions(newer, older *chunk.View) *chunk.View {
	added := append(chunk.Lineage{{From: 0, To: 0}}, subtract(newer.Lineage(), older.Lineage())...)
	if len(added) >= len(newer.Lineage()) {
		return newer
	}
	return chunk.NewView(newer.Volume(), added, nil)
}

// subtract returns the ranges of the layers that a sees and b does not.
func subtract(a, b chunk.Lineage) (rest []chunk.Range) {
	for _, r := range a {
		// Cut out the ranges of b that end before r does.
		for ; len(b) > 0 && b[0].To < r.To; b = b[1:] {
			if b[0].From > r.From {
				rest = append(rest, chunk.Range{From: r.From, To: b[0].From - 1})
			}
			r.From = max(r.From, b[0].To+1)
		}

		switch {
		case len(b) == 0:
			rest = append(rest, r)
		case b[0].From > r.From:
			rest = append(rest, chunk.Range{From: r.From, To: min(r.To, b[0].From-1)})
		}
	}
	return rest
}

// size returns the length of the views' encoding.
func size(views []*chunk.View) (bytes int) {
	for _, v := range views {
		bytes += len(v.Key())
	}
	return bytes
}
