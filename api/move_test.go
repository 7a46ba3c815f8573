package api

import (
	"slices"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// Beyond the end of the shorter page, the ranges of one side are unknown.
func TestUnionEndsWithTheShorterPage(t *testing.T) {
	span := func(from, to uint64) client.Range { return client.Range{Offset: from, Length: to - from} }
	a := client.ChangedRangesReply{Ranges: []client.Range{span(0, 10), span(40, 60), span(70, 80)}}
	b := client.ChangedRangesReply{Ranges: []client.Range{span(2, 4), span(8, 20), span(30, 35)}, Next: 50}
	for _, got := range []*client.ChangedRangesReply{union(a, b, 100), union(b, a, 100)} {
		if got.Next != 50 || !slices.Equal(got.Ranges, []client.Range{span(0, 20), span(30, 35), span(40, 50)}) {
			t.Errorf("union = %+v", got)
		}
	}
}
