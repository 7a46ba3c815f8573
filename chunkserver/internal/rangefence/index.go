package rangefence

import (
	"slices"
	"sort"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// An Index finds the floor of a volume among the range fences of one copyset. The zero value has no fences.
type Index struct {
	fences []fence // ascending; where the stored fences overlap, they are split, so that these do not
}

// NewIndex returns the index of the range fences among some tokens.
func NewIndex(tokens map[chunk.VolumeID]chunk.Token) (x Index) {
	var ids []chunk.VolumeID
	for id := range tokens {
		if Is(id) {
			ids = append(ids, id)
		}
	}

	slices.Sort(ids) // so that Add appends
	for _, id := range ids {
		x.Add(id, tokens[id])
	}
	return x
}

// Rejects reports whether a fence rejects an attachment of a volume.
func (x *Index) Rejects(volume chunk.VolumeID, attachment uint64) bool {
	i := x.search(volume)
	return i < len(x.fences) && x.fences[i].covers(fence{volume, volume, attachment})
}

// search returns the position of the first fence that does not end before a volume.
func (x *Index) search(volume chunk.VolumeID) int {
	return sort.Search(len(x.fences), func(i int) bool { return x.fences[i].last >= volume })
}

// Add adds the range fence that is the token of an ID.
func (x *Index) Add(id chunk.VolumeID, token chunk.Token) {
	f := fenceOf(id, token)
	begin := x.search(f.first)

	var pieces []fence
	end, next := begin, f.first
	for ; end < len(x.fences) && x.fences[end].first <= f.last; end++ {
		old := x.fences[end]
		onlyOldBefore := fence{old.first, f.first - 1, old.floor}
		onlyNew := fence{next, old.first - 1, f.floor}
		both := fence{max(old.first, f.first), min(old.last, f.last), max(old.floor, f.floor)}
		onlyOldAfter := fence{f.last + 1, old.last, old.floor}
		pieces = appendMerged(pieces, onlyOldBefore, onlyNew, both, onlyOldAfter)
		next = old.last + 1
	}
	pieces = appendMerged(pieces, fence{next, f.last, f.floor})

	x.fences = slices.Replace(x.fences, begin, end, pieces...)
}

// appendMerged appends fences of which each begins where the previous one ends. It omits the empty ones, and merges
// neighbors that have the same floor.
func appendMerged(list []fence, more ...fence) []fence {
	for _, f := range more {
		switch n := len(list); {
		case f.first > f.last:
		case n > 0 && list[n-1].floor == f.floor:
			list[n-1].last = f.last
		default:
			list = append(list, f)
		}
	}
	return list
}
