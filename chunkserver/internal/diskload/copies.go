package diskload

import (
	"sync"
	"time"
)

// The writes of a resync are not rounds, because their long queue would make a healthy drive look slow. But while no
// client writes, only they can reveal that the drive hangs. So if none of them completes for copyStall, the counters
// show a round that does not end.

// copyStall is much longer than the leader's limit for a round, because no client waits for these writes.
const copyStall = 10 * time.Second

// StartCopy records a write of a resync. The caller must call end when that write is durable or has failed.
// Further calls of end do nothing.
func (t *Tracker) StartCopy() (end func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.copies == 0 {
		t.copyProgress = time.Now()
	}
	t.copies++
	return sync.OnceFunc(t.endCopy)
}

func (t *Tracker) endCopy() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.copies--
	t.copyProgress = time.Now()
}

func (t *Tracker) copiesStalledLocked() bool {
	return t.copies > 0 && time.Since(t.copyProgress) >= copyStall
}
