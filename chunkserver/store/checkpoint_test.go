package store

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/turn"
)

// A requested checkpoint replaces the next periodic one. Each stalls the clients of a hard disk.
func TestRequestedCheckpointRestartsPeriod(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(turn.Isolate())
		const period = 5 * time.Second
		r := newRig(t, func(o *Options) { o.CheckpointBytes, o.FreeEvery = 1<<30, period })
		time.Sleep(period - time.Second)
		r.demandCheckpoint()
		synctest.Wait()
		before := r.checkpoints.Seen().Count
		for range 2 {
			r.apply(writeOp(ref10, 1, 0, filled(part, 1)))
		}
		for elapsed, want := range []uint64{0, 0, 0, 0, 0, 1} {
			synctest.Wait()
			if n := r.checkpoints.Seen().Count - before; n != want {
				t.Errorf("%d s after the request, %d more checkpoints have run, want %d", elapsed, n, want)
			}
			time.Sleep(time.Second)
		}
	})
}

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
