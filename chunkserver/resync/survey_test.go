package resync

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

func TestDiffering(t *testing.T) {
	t.Parallel()
	ref := chunk.Ref{Volume: 1, Index: 2}
	layer := func(seq chunk.Seq, fresh, parts uint64, digest byte) chunk.LayerSurvey {
		return chunk.LayerSurvey{Seq: seq, Fresh: fresh, Parts: parts, Digest: [16]byte{digest}}
	}
	theirs := chunk.Survey{Ref: ref, Layers: []chunk.LayerSurvey{layer(2, 0, 3, 1), layer(3, 1, 3, 1), layer(4, 0, 6, 1), layer(5, 0, 5, 1), layer(7, 0, 1, 1)}}
	ours := chunk.Survey{Ref: ref, Layers: []chunk.LayerSurvey{layer(1, 0, 1, 1), layer(2, 0, 3, 1), layer(3, 0, 3, 1), layer(4, 0, 3, 2), layer(5, 0, 5, 2), layer(8, 0, 8, 1)}}
	want := []chunk.Part{part(2, 1, 0), part(2, 3, 0), part(2, 4, 0), part(2, 4, 2), part(2, 5, 0), part(2, 5, 2), part(2, 7, 0), part(2, 8, 3)}
	if diff := cmp.Diff(want, selectParts(theirs, ours, changedParts)); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	if got := selectParts(chunk.Survey{Ref: ref}, ours, changedParts); len(got) != 10 {
		t.Errorf("nothing there: %v", got)
	}
}

func TestWeigh(t *testing.T) {
	t.Parallel()
	ours := chunk.Survey{Ref: part(1, 1, 0).Ref, Layers: []chunk.LayerSurvey{{Seq: 1, Parts: 3, Fresh: 3, Sizes: []byte{2, 1}}}}
	first, second := part(1, 1, 0), part(1, 1, 1)
	type parts = []chunk.Part
	for _, test := range []struct {
		name   string
		theirs []chunk.LayerSurvey
		lacks  chunk.Room
		stale  Shed
		freed  uint64 // blocks
	}{
		{"deleted", nil, chunk.Room{}, Shed{Parts: parts{first, second}}, 3},
		{"unchanged", ours.Layers, chunk.Room{}, Shed{}, 0},
		{"trimmed", []chunk.LayerSurvey{{Seq: 1, Parts: 3, Fresh: 3, Sizes: []byte{0, 0}}}, chunk.Room{}, Shed{Parts: parts{first, second}}, 3},
		{"one part shrunk, one purged", []chunk.LayerSurvey{{Seq: 1, Parts: 1, Fresh: 1, Sizes: []byte{1}}}, chunk.Room{}, Shed{parts{second}, parts{first}}, 2},
		{"one part trimmed, one grown", []chunk.LayerSurvey{{Seq: 1, Parts: 3, Fresh: 3, Sizes: []byte{0, 11}}}, chunk.Room{Bytes: 10 * chunk.BlockSize}, Shed{Parts: parts{first}}, 2},
		{"new part", []chunk.LayerSurvey{{Seq: 1, Parts: 7, Fresh: 4, Sizes: []byte{3}}}, chunk.Room{Bytes: 3 * chunk.BlockSize}, Shed{}, 0},
		{"new layer", []chunk.LayerSurvey{ours.Layers[0], {Seq: 2, Parts: 3, Fresh: 3, Sizes: []byte{3, 4}}}, chunk.Room{Bytes: 7 * chunk.BlockSize}, Shed{}, 0},
		{"new layer of zeros", []chunk.LayerSurvey{ours.Layers[0], {Seq: 2, Parts: 1, Fresh: 1, Sizes: []byte{0}}}, chunk.Room{}, Shed{}, 0},
		{"missing layer that has not changed", []chunk.LayerSurvey{{Seq: 2, Parts: 1}}, chunk.Room{Bytes: chunk.PartSize}, Shed{Parts: parts{first, second}}, 3},
	} {
		got := account(chunk.Survey{Ref: ours.Ref, Layers: test.theirs}, ours)
		want := balance{test.lacks, test.stale, test.freed * chunk.BlockSize}
		if diff := cmp.Diff(want, got, cmp.AllowUnexported(balance{})); diff != "" {
			t.Errorf("%s (-want +got):\n%s", test.name, diff)
		}
	}
}
