package space

import (
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func TestMergedGapsChangeNoShare(t *testing.T) {
	lives := Lives{{From: 1, Until: encodeSeq(5)}: 1, {From: 3}: 10, {From: 5}: 100, {From: 7}: 1000}
	views := []chunk.Lineage{
		{{From: 1, To: 1}, {From: 3, To: 3}, {From: 5, To: 5}, {From: 7, To: chunk.MaxSeq}},
		{{From: 1, To: 1}},
		{{From: 1, To: 1}, {From: 3, To: 3}},
		{{From: 1, To: 1}, {From: 3, To: 3}, {From: 5, To: 5}},
	}
	want := lives.Shares(views)

	for _, head := range []chunk.Lineage{
		{{From: 1, To: 3}, {From: 5, To: 5}, {From: 7, To: chunk.MaxSeq}},
		{{From: 1, To: 1}, {From: 3, To: 5}, {From: 7, To: chunk.MaxSeq}},
		{{From: 1, To: chunk.MaxSeq}},
	} {
		views[0] = head
		if got := lives.Shares(views); !slices.Equal(got, want) {
			t.Errorf("with the head %v, the shares are %v, want %v", head, got, want)
		}
	}
}
