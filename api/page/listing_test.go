package page

import (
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
