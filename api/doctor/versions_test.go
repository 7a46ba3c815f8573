package doctor

import (
	"cmp"
	"testing"
)

func TestVersionOrder(t *testing.T) {
	ascending := []string{
		"e9f4634",
		"0.0.0-20261225090000.27a315d",
		"0.0.0-20261226144833.bdad5f0",
		"0.3.0",
		"v0.3.0-12-g1a2b3c4",
		"0.4.0-dev.20261227100000.gfffffff",
		"0.4.0-dev.20261227110000.g0000000.dirty",
		"0.4.0",
		"0.4.0+dev",
		"0.4.0+dev.20261228100000.gfffffff",
		"0.4.0+dev.20261229100000.g0000000",
		"0.4.1-dev.20261230100000.g1a2b3c4",
		"0.4.1",
		"0.10.0",
	}
	for i, a := range ascending {
		for j, b := range ascending {
			if got, want := compareVersions(a, b), cmp.Compare(i, j); got != want {
				t.Errorf("compareVersions(%s, %s) = %d, want %d", a, b, got, want)
			}
		}
	}
}
