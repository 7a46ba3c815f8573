package rangefence

import (
	"fmt"
	"sort"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Plan returns the operations that replace a copyset's tokens in some ranges of dead IDs. It ignores the tokens of
// attachments after lastAttachment, because those are newer than the list of ranges. A range gets a fence only
// if that reduces the number of tokens.
func Plan(tokens map[chunk.VolumeID]chunk.Token, dead []chunk.VolumeRange, lastAttachment uint64) (ops []chunk.Op, replaced int, err error) {
	if err := checkRanges(dead); err != nil {
		return nil, 0, err
	}

	// A fence from before a restore may begin at the same ID, and extend over volumes that are live again.
	limits := make([]fence, len(dead))
	for i, r := range dead {
		limits[i] = fence{r.First, r.Last, lastAttachment}
		for limits[i].weakens(tokens) {
			limits[i].first++
		}
	}

	counts, floors := make([]int, len(dead)), make([]uint64, len(dead))
	for id, token := range tokens {
		f := fenceOf(id, token)
		i := sort.Search(len(limits), func(i int) bool { return limits[i].last >= f.first })
		if i < len(limits) && limits[i].covers(f) {
			counts[i]++
			floors[i] = max(floors[i], f.floor)
		}
	}

	for i, limit := range limits {
		if counts[i] > 1 {
			ops = append(ops, fence{limit.first, limit.last, floors[i]}.op())
			replaced += counts[i]
		}
	}
	return ops, replaced, nil
}

// checkRanges returns an error unless the ranges ascend, do not overlap, and have only IDs of volumes.
func checkRanges(ranges []chunk.VolumeRange) error {
	var previous chunk.VolumeID
	for _, r := range ranges {
		ascends := previous < r.First && r.First <= r.Last
		if !ascends || r.Last > maxVolume {
			return fmt.Errorf("%w: range of the volumes %d to %d, after volume %d", chunk.ErrInvalid, r.First, r.Last, previous)
		}
		previous = r.Last
	}
	return nil
}

// Weakens reports whether a range fence would overwrite one that it does not cover. That can happen if two plans run
// at once. The primary must reject such an operation.
func Weakens(op *chunk.Op, tokens map[chunk.VolumeID]chunk.Token) bool {
	return Is(op.Ref.Volume) && fenceOf(op.Ref.Volume, op.Token).weakens(tokens)
}
