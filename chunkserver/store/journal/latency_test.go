package journal

import (
	"testing"
	"testing/synctest"
	"time"
)

// The latency is that of a small write, whatever the size of the batches, and however late Run waits for them.
func TestLatency(t *testing.T) {
	for name, test := range map[string]struct {
		bytes           int
		applying, waits time.Duration // of Run, after the submission
		seeks           bool
	}{
		"SSD with large batches":          {maxBatch, 0, 10 * time.Millisecond, false},
		"hard disk":                       {0, 0, 8 * time.Millisecond, true},
		"hard disk whose write-back lags": {0, 100 * time.Millisecond, 0, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			var j Journal
			for range len(j.latencies.recent) {
				j.writer.inFlight = []*item{{Record: Record{payloadLen: uint32(test.bytes)}}}
				j.writer.begun = time.Now()
				time.Sleep(test.applying)
				since := time.Now()
				time.Sleep(test.waits)
				j.ended(since, true)
			}
			if seeks := j.Latency() >= 5*time.Millisecond; seeks != test.seeks {
				t.Errorf("%s: the latency is %v", name, j.Latency())
			}
		})
	}
}
