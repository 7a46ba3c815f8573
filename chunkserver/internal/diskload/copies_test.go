package diskload

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestCopiesArePendingOnlyWithoutProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var d Tracker
		expectAfter := func(pause time.Duration, pending bool) {
			t.Helper()
			time.Sleep(pause)
			if load := d.Load(); load.Pending != pending || load.Rounds != 0 {
				t.Errorf("the counters are %+v, want Pending to be %v", load, pending)
			}
		}

		endFirst, endSecond := d.StartCopy(), d.StartCopy()
		expectAfter(copyStall/2, false)
		endFirst()
		expectAfter(copyStall/2, false)

		endThird := d.StartCopy()
		expectAfter(copyStall/2, true)

		endSecond()
		endThird()
		expectAfter(copyStall, false)
	})
}
