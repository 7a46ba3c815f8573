package page

import (
	"net/http/httptest"
	"slices"
	"strconv"
	"testing"
)

func TestNextPageOmitsNoRow(t *testing.T) {
	t.Parallel()
	numbers := columns[int]{text: func(n int) []string { return []string{strconv.Itoa(n)} }}
	span := func(from, to int) (rows []int) {
		for n := from; n < to; n++ {
			rows = append(rows, n)
		}
		return rows
	}
	open := func(url string, all []int) (rows []int, next string) {
		l := newListing(httptest.NewRequest("GET", url, nil))
		return numbers.selectRows(l, all), l.Pager().Next
	}
	_, next := open("/volumes", span(0, 200))

	for change, c := range map[string]struct {
		rows      []int
		wantFirst int
	}{
		"none":                         {span(0, 200), 50},
		"the first rows are deleted":   {span(3, 200), 50},
		"the whole page is deleted":    {span(50, 200), 50},
		"the next row is deleted too":  {slices.Concat(span(3, 50), span(51, 200)), 51},
		"both rows of the seam vanish": {slices.Concat(span(0, 40), span(60, 200)), 0},
		"rows are created":             {span(-3, 200), 47},
	} {
		if rows, _ := open(next, c.rows); rows[0] != c.wantFirst {
			t.Errorf("%s: the next page begins with %d, want %d", change, rows[0], c.wantFirst)
		}
	}
}
