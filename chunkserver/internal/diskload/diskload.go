// Package diskload follows the requests that a chunkserver has in flight on its drive.
//
// It times the writes, so that the leader can detect a slow or stalled drive; see [wire.DiskLoad]. It
// also limits the reads while clients write, because a flush waits for the reads that the drive has
// already queued. On a hard disk, 32 of them take a tenth of a second or more.
package diskload

import (
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire"
)

// Tracker follows the requests of one drive. The zero value is ready for use.
type Tracker struct {
	mu   sync.Mutex
	load wire.DiskLoad

	writes int       // in flight
	left   int       // completions until the current round ends
	began  time.Time // start of the current round, or end of the last one

	reads    int             // in flight
	waiting  []chan struct{} // reads above the limit, oldest first; empty unless reads are in flight
	readCost time.Duration   // moving average of the drive's time per slow read
	lastSlow time.Time       // when the last slow read ended
}

// StartWrite records a write with n bytes of data. The caller must call it before it can block in the
// store. The clock is read once per round, not per write.
func (t *Tracker) StartWrite(n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.load.Bytes += uint64(n)
	t.writes++
	if t.writes == 1 {
		t.began, t.left = time.Now(), 1
	}
}

// EndWrite records that a write is durable.
func (t *Tracker) EndWrite() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.writes--
	t.left--
	if t.left > 0 {
		return
	}
	now := time.Now()
	t.load.Rounds++
	t.load.Busy += now.Sub(t.began)
	t.began, t.left = now, t.writes
}

// Load returns the counters.
func (t *Tracker) Load() wire.DiskLoad {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.load.Pending = t.writes > 0
	return t.load
}
