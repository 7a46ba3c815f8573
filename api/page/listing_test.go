package page

import (
	"net/http/httptest"
	"testing"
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
