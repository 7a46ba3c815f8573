package fstrim

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/nbd"
)

// A fakeExport replies with the extents that it has for an offset, or else with a hole that exceeds the request.
type fakeExport map[int64][]nbd.Extent

var errUnreadable = errors.New("unreadable")

func (fakeExport) Info() nbd.Info { return nbd.Info{Size: 2*window + 100} }

func (f fakeExport) Extents(_ context.Context, off, n int64, _ int) ([]nbd.Extent, error) {
	extents, found := f[off]
	switch {
	case !found:
		return []nbd.Extent{{Length: 2 * n, Hole: true, Zero: true}}, nil
	case extents == nil:
		return nil, errUnreadable
	}
	return extents, nil
}

func TestAllocated(t *testing.T) {
	export := fakeExport{
		0:          {{Length: 10}, {Length: 10, Hole: true, Zero: true}},
		20:         {{Length: 5, Zero: true}, {Length: 5, Hole: true}}, // stored zeros, and the data of a backing file
		2 * window: {{Length: 1000}},
	}
	got, err := Allocated(t.Context(), export, func() {})
	if want := []Range{{0, 10}, {20, 25}, {25, 30}, {2 * window, 2*window + 100}}; err != nil || !slices.Equal(got, want) {
		t.Errorf("the ranges are %v, %v; want %v", got, err, want)
	}

	export[window] = nil
	if got, err := Allocated(t.Context(), export, func() {}); !errors.Is(err, errUnreadable) {
		t.Errorf("a failed query has returned %v, %v", got, err)
	}
}
