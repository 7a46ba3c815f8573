package chunkserver

import (
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire"
)

// diskTimer measures how fast the store makes requests durable, for the leader's detection of slow
// and stalled disks. See [wire.DiskLoad]. It reads the clock once per round, not per request.
type diskTimer struct {
	mu      sync.Mutex
	load    wire.DiskLoad
	pending int       // requests in flight
	left    int       // completions until the current round ends
	began   time.Time // of the current round
}

// start records a request with n bytes of data. The caller must call it before it can block in the
// store.
func (t *diskTimer) start(n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.load.Bytes += uint64(n)
	t.pending++
	if t.pending == 1 {
		t.began, t.left = time.Now(), 1
	}
}

// done records the completion of a request.
func (t *diskTimer) done() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pending--
	t.left--
	if t.left > 0 {
		return
	}
	now := time.Now()
	t.load.Rounds++
	t.load.Busy += now.Sub(t.began)
	t.began, t.left = now, t.pending
}

// read returns the counters.
func (t *diskTimer) read() wire.DiskLoad {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.load.Pending = t.pending > 0
	return t.load
}
