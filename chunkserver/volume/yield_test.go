package volume

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire"
)

// The peer would acknowledge writes during a group snapshot's hush, so a yield waits for its end.
func TestYieldWaitsForHush(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		v, began := newVolume(&Session{ctx: t.Context()}, wire.Opened{}, false), time.Now()
		v.attachment.hush(wire.Stamp{}, 1, time.Second)
		if err := v.Yield(t.Context()); err != nil || time.Since(began) != time.Second {
			t.Errorf("the yield ends after %v with %v, want after the hush of 1s", time.Since(began), err)
		}
	})
}
