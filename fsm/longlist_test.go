package fsm

import (
	"slices"
	"testing"
)

// A longList keeps the order, and never holds a piece that append would take long to copy.
func TestLongList(t *testing.T) {
	t.Parallel()
	for _, n := range []int{0, 1, listPiece, listPiece + 1, 3*listPiece + 7} {
		var list longList[int]
		want := []int{}
		for i := range n {
			list.add(i)
			want = append(want, i)
		}

		got := list.slice()
		if got == nil || !slices.Equal(got, want) || list.len() != n || len(list.last) > listPiece {
			t.Errorf("a list of %d elements has %d, with %d in its last piece", n, len(got), len(list.last))
		}
	}
}
