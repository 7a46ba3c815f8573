package memory

import "testing"

func TestCacheSize(t *testing.T) {
	t.Parallel()
	const gib = 1 << 30
	for _, test := range []struct {
		machine, cgroup uint64
		stores          int
		want            int64
	}{
		{64 * gib, 0, 8, 2 * gib},
		{96 * gib, 0, 24, gib},
		{96 * gib, 1024 * gib, 24, gib},
		{64 * gib, 2 * gib, 1, gib / 2},
		{64 * gib, 2 * gib, 4, gib / 8},
		{8 * gib, 1024 * gib, 0, gib / 4},
		{gib / 2, 0, 1, MinCache},
	} {
		if got := cacheSize(test.machine, test.cgroup, test.stores); got != test.want {
			t.Errorf("cacheSize(%d, %d, %d) = %d, want %d", test.machine, test.cgroup, test.stores, got, test.want)
		}
	}
}
