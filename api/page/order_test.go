package page

import (
	"cmp"
	"testing"
)

func TestNaturalOrder(t *testing.T) {
	t.Parallel()
	ascending := []string{
		"", "/a", "/a/z", "/a b", "/a-1", "/a1", "/old-", "/old-0", "/old-01", "/old-1", "/old-1/x", "/old-1.2", "/old-1.10", "/old-2", "/old-10",
		"/old-99999999999999999999", "/old-100000000000000000000", "/old-a", "/é",
	}
	for i, a := range ascending {
		for j, b := range ascending {
			if got := compareNames(a, b); got != cmp.Compare(i, j) {
				t.Errorf("compareNames(%q, %q) = %d", a, b, got)
			}
		}
	}
}
