package store

import "testing"

func TestExtraTxBytes(t *testing.T) {
	t.Parallel()
	const mib = 1 << 20
	for _, test := range []struct{ cache, reserve, want int64 }{
		{256, 1024, 0},
		{2048, 1024, 208},
		{65536, 1024, 208}, // the reserve bounds it
		{2048, 64, 0},
	} {
		o := Options{CacheBytes: test.cache * mib, ReserveBytes: test.reserve * mib}
		if got := o.extraTxBytes(); got != test.want*mib {
			t.Errorf("cache of %d MiB, reserve of %d MiB: %d MiB, want %d", test.cache, test.reserve, got/mib, test.want)
		}
	}
}
