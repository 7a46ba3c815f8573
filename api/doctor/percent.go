package doctor

import (
	"fmt"
	"math"
)

// Percent formats part as a percentage of all. It rounds up, so that a small fault does not read as 0%.
func Percent(part, all int) string {
	all = max(all, part, 1)
	return fmt.Sprintf("%d%%", (100*part+all-1)/all)
}

// WeightedPercent is the affected part of several pools' data. It counts bytes, so that an empty pool has no weight.
// If a pool's bytes are unknown, or all pools are empty, it counts copysets.
type WeightedPercent struct {
	copysets, allCopysets int
	bytes, allBytes       float64
	unmeasured            bool
}

// Add adds a pool with some affected copysets, which is assumed to spread its bytes evenly.
func (w *WeightedPercent) Add(affected, copysets int, bytes uint64, measured bool) {
	if copysets == 0 {
		return
	}
	w.copysets += affected
	w.allCopysets += copysets
	w.bytes += float64(bytes) * (float64(affected) / float64(copysets))
	w.allBytes += float64(bytes)
	w.unmeasured = w.unmeasured || !measured
}

func (w WeightedPercent) String() string {
	if w.unmeasured || w.allBytes == 0 {
		return Percent(w.copysets, w.allCopysets)
	}
	return Percent(int(math.Ceil(w.bytes)), int(w.allBytes))
}
