package client

import (
	"errors"
	"slices"
	"testing"
)

// All stops at the end of the list, at the first error, or when the caller breaks.
func TestAll(t *testing.T) {
	t.Parallel()
	failure := errors.New("failure")
	for _, tt := range []struct{ has, fails, wanted int }{
		{0, -1, 9999}, {999, -1, 9999}, {1000, -1, 9999}, {2500, -1, 9999}, {2500, 1000, 9999}, {2500, 0, 9999}, {2500, 2000, 1500},
	} {
		var got []int
		for element, err := range All(func(p Page) ([]int, error) {
			if int(p.Offset) == tt.fails {
				return nil, failure
			}
			var page []int
			for i := int(p.Offset); i < min(tt.has, int(p.Offset+p.Limit)); i++ {
				page = append(page, i)
			}
			return page, nil
		}) {
			if err != nil {
				got = append(got, -1)
				continue
			}
			got = append(got, element)
			if len(got) == tt.wanted {
				break
			}
		}
		var want []int
		for i := range min(tt.has, tt.wanted) {
			if i == tt.fails {
				want = append(want, -1)
				break
			}
			want = append(want, i)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%+v: %d elements, want %d", tt, len(got), len(want))
		}
	}
}
