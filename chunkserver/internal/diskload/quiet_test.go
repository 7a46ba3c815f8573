package diskload

import (
	"testing"
	"testing/synctest"
	"time"
)

// The time per quiet read is the drive's own, whatever the queue depth, and excludes waits for writes.
func TestQuietReads(t *testing.T) {
	const seek = 8 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		var d drive
		d.run(seek, 0)
		if load := d.Load(); load.QuietReads == 0 || load.QuietBusy != time.Duration(load.QuietReads)*seek {
			t.Errorf("32 readers: %d reads took %v, want %v each", load.QuietReads, load.QuietBusy, seek)
		}
	})
	synctest.Test(t, func(t *testing.T) {
		var d Tracker
		began := d.StartRead()
		d.StartWrite(4096)
		time.Sleep(time.Second)
		d.EndWrite()
		time.Sleep(seek)
		d.EndRead(began, 4096)
		if load := d.Load(); load.QuietReads != 0 || load.QuietBusy != 0 {
			t.Errorf("a read that waited for a write counts as quiet: %+v", load)
		}

		began = d.StartRead()
		time.Sleep(seek)
		d.EndRead(began, 4*readUnit)
		if load := d.Load(); load.QuietReads != 4 || load.QuietBusy != seek {
			t.Errorf("after a large read: %+v, want 4 reads in %v", load, seek)
		}
	})
}
