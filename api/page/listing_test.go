package page

import (
	"cmp"
	"net/http/httptest"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// A list that is too long to read says so, and is not reloaded.
func TestListingIsBounded(t *testing.T) {
	t.Parallel()
	l := newListing(httptest.NewRequest("GET", "/list?q=x", nil))
	rows, err := columns[string]{text: func(s string) []string { return []string{s} }}.arrange(l, func(yield func(string, error) bool) {
		for yield("x", nil) {
		}
	})
	if err != nil || len(rows) != pageRows || !l.Partial || l.Scanned > maxScan || l.Live() {
		t.Errorf("%d rows, %v, listing %+v", len(rows), err, l)
	}
}

// Any number of directories ends the scan for backups early, instead of making the page time out.
func TestDirectoriesBoundTheScan(t *testing.T) {
	t.Parallel()
	l := new(listing)
	rows, err := backupColumns.arrange(l, each(slices.Repeat([]client.FileInfo{{Type: client.Directory}}, maxScan+1)))
	if err != nil || len(rows) > 0 || !l.Partial {
		t.Errorf("%d rows, %v; the listing is %+v", len(rows), err, l)
	}
}

// A long list is read only up to the visible page, unless the visitor sorts it.
func TestLongListNeedsNoScan(t *testing.T) {
	t.Parallel()
	var descending []int
	for i := range 3 * maxSorted {
		descending = append(descending, -i)
	}
	numbers := columns[int]{
		text:   func(int) []string { return nil },
		orders: map[string]func(a, b int) int{"name": cmp.Compare[int]},
	}

	for query, want := range map[string]struct{ first, scanned int }{
		"":           {0, maxSorted + 1},
		"from=20000": {-20_000, 20_000 + pageRows + 1},
		"sort=name":  {slices.Min(descending), len(descending)},
	} {
		l := newListing(httptest.NewRequest("GET", "/list?"+query, nil))
		rows, err := numbers.arrange(l, each(descending))
		if err != nil || len(rows) != pageRows || rows[0] != want.first || l.Scanned != want.scanned || l.Pager().Next == "" {
			t.Errorf("%q: the rows are %v, %v, and the listing is %+v", query, rows, err, l)
		}
	}
}
