package chunkserver

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire"
)

func TestRebuildProgress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var p progress
		receive := func(seconds, rate int) (r wire.Rebuild) {
			for range seconds {
				p.add(rate, 0)
				time.Sleep(time.Second)
				r = p.report(2, 700)
			}
			return r
		}
		receive(30, 100)
		p.add(0, 1)
		if got, want := receive(30, 10), (wire.Rebuild{Finished: 1, Running: 2, Received: 3300, Left: 700, Rate: 10}); got != want {
			t.Errorf("progress = %+v, want %+v", got, want)
		}
		time.Sleep(2 * rebuildGap)
		if got := p.report(0, 0); got != (wire.Rebuild{}) {
			t.Errorf("progress after the end = %+v", got)
		}
		if got := receive(2, 5); got.Received != 10 || got.Finished != 0 {
			t.Errorf("progress of the next rebuild = %+v", got)
		}
	})
}
