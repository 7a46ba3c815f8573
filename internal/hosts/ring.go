package hosts

import (
	"iter"
	"slices"
)

// Ring returns names in their sorted order, which starts at first and wraps around.
func Ring(names iter.Seq[string], first string) []string {
	sorted := slices.Sorted(names)
	start, _ := slices.BinarySearch(sorted, first)
	return slices.Concat(sorted[start:], sorted[:start])
}
