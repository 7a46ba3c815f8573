package client

import (
	"errors"
	"slices"
	"strconv"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func snapshotsUpTo(count int) (list []Snapshot) {
	for i := range count {
		list = append(list, Snapshot{UUID: strconv.Itoa(i), SeqNum: uint64(i)})
	}
	return list
}

func pageOf[E any](list []E, p Page) []E {
	end := uint64(len(list))
	return slices.Clone(list[min(p.Offset, end):min(p.Offset+p.Limit, end)])
}

// All stops at the end of the list, at the first error, or when the caller breaks.
func TestAll(t *testing.T) {
	t.Parallel()
	failure := errors.New("failure")
	for _, tt := range []struct {
		has, failingRequest, breakAt, want int
	}{
		{0, 0, 0, 0}, {999, 0, 0, 999}, {1000, 0, 0, 1000}, {1900, 0, 0, 1900}, {2500, 0, 0, 2500},
		{2500, 1, 0, 0}, {2500, 2, 0, 1000}, {2500, 0, 1500, 1500},
	} {
		list, requests := snapshotsUpTo(tt.has), 0
		got, failed := 0, false
		for s, err := range All(func(p Page) ([]Snapshot, error) {
			if requests++; requests == tt.failingRequest {
				return nil, failure
			}
			return pageOf(list, p), nil
		}) {
			if failed = err != nil; failed {
				continue
			}
			if s.UUID != list[got].UUID {
				t.Fatalf("%+v: element %d is %s", tt, got, s.UUID)
			}
			if got++; got == tt.breakAt {
				break
			}
		}
		if got != tt.want || failed != (tt.failingRequest > 0) {
			t.Errorf("%+v: %d elements, failed: %v", tt, got, failed)
		}
	}
}

// Before each request, others create, change and delete snapshots all over the list.
func TestAllWhileChanging(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for _, changes := range []int{1, pageOverlap, 5 * pageOverlap, 3 * pageSize} {
		random := testseed.Rand(t, uint64(changes))
		all := snapshotsUpTo(30 * pageSize)
		absent, touched := make([]bool, len(all)), make([]bool, len(all))
		for i := range absent {
			absent[i] = random.IntN(10) == 0
		}

		returned, requests := make([]int, len(all)), 0
		for s := range All(func(p Page) (list []Snapshot, _ error) {
			requests++
			for range changes {
				if i := random.IntN(len(all)); i%3 != 0 {
					absent[i], touched[i] = random.IntN(10) != 0, true
				}
			}
			for i, s := range all {
				if s.Name = strconv.Itoa(requests); !absent[i] {
					list = append(list, s)
				}
			}
			return pageOf(list, p), nil
		}) {
			returned[s.SeqNum]++
		}

		for i, times := range returned {
			if stable := !absent[i] && !touched[i]; times > 1 || stable && times == 0 {
				t.Fatalf("with %d changes for each page, snapshot %d is returned %d times", changes, i, times)
			}
		}
		if most := 3 * len(all) / pageSize; requests > most {
			t.Errorf("with %d changes for each page: %d requests, want at most %d", changes, requests, most)
		}
	}
}

// Equal elements cannot be told apart, so their list must come in one piece.
func TestAllOfOtherElements(t *testing.T) {
	t.Parallel()
	list := make([]int, 2500)
	got := 0
	for range All(func(p Page) ([]int, error) {
		page := pageOf(list, p)
		list = list[1:]
		return page, nil
	}) {
		got++
	}
	if got != 2500 {
		t.Errorf("%d elements, want 2500", got)
	}
}
