package diskload

import "time"

const (
	// A read is slow if it takes at least slowRead. A faster one was served by a cache or an idle SSD,
	// and has not kept a write waiting.
	slowRead = 2 * time.Millisecond

	// While clients write, the reads in flight may hold readBudget of work for the drive. That is two
	// or three reads on a hard disk, and hundreds of small ones on an SSD. A writer that pauses does not use
	// its share of the drive, so the budget is at least its usual pause, averaged over pauseSmoothing rounds.
	pauseSmoothing = 4
	readBudget     = 16 * time.Millisecond
	// minReads is the lowest limit. With a second read in its queue, the drive never waits for the CPU.
	minReads = 2

	// memory is how long the limit outlasts the last write and the last slow read. It covers the time
	// between two writes of one client, in which that client waits for the other replicas.
	memory = 250 * time.Millisecond

	// largeMemory is the same from the start of a large write, behind a journal device.
	largeMemory = 4 * memory

	// stuckAfter is the time without the end of a slow read after which the reads in flight no longer count toward the
	// limit. The kernel completes an asynchronous read on the thread that submitted it. If that thread has since blocked
	// on another drive that hangs, the read does not end, although this drive works.
	stuckAfter = time.Second

	// smoothing is the number of reads over which their cost is averaged.
	smoothing = 16
	// Each fast read lowers the cost by 1/fading, so that an occasional pause does not limit an SSD. The
	// hits of a hard disk's page cache are too few for that.
	fading = 256
)

// TryRead admits a read unless that would have to wait. If it does, the caller must call EndRead.
func (t *Tracker) TryRead() (began time.Time, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	return now, len(t.waiting) == 0 && t.admitLocked(now)
}

// StartRead waits until a read is admitted. The caller must call EndRead. Like the read itself, the wait
// cannot be canceled.
func (t *Tracker) StartRead() (began time.Time) {
	began, admitted := t.enqueue()
	if admitted == nil {
		return began
	}
	for {
		select {
		case began = <-admitted:
			return began
		case <-time.After(stuckAfter):
			t.forgetStuckReads()
		}
	}
}

// enqueue admits a read, and returns the time at which it did so. If the read must wait, enqueue instead returns a
// channel that will receive that time.
func (t *Tracker) enqueue() (began time.Time, admitted chan time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	if len(t.waiting) == 0 && t.admitLocked(now) {
		return now, nil
	}
	admitted = make(chan time.Time, 1)
	t.waiting = append(t.waiting, admitted)
	return time.Time{}, admitted
}

// forgetStuckReads admits the waiting reads if those in flight are stuck; see stuckAfter.
func (t *Tracker) forgetStuckReads() {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	if len(t.waiting) == 0 || now.Sub(t.lastSlow) < stuckAfter {
		return
	}
	t.reads, t.forgotten = 0, now
	t.admitWaitingLocked(now)
}

// EndRead records the end of a read of n bytes, and admits waiting ones. It does not block.
func (t *Tracker) EndRead(began time.Time, n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	if !began.Before(t.forgotten) {
		t.reads--
	}
	if took := now.Sub(began); took >= slowRead {
		// Concurrent reads share the drive, so each is charged only the time since the previous one ended.
		cost := min(took, now.Sub(t.lastSlow), readBudget)
		t.readCost += (cost - t.readCost) / smoothing
		t.lastSlow = now
		t.countReadLocked(began, now, n)
	} else {
		t.readCost -= t.readCost / fading
	}
	t.admitWaitingLocked(now)
}

// admitWaitingLocked admits as many of the waiting reads as the limit allows.
func (t *Tracker) admitWaitingLocked(now time.Time) {
	for len(t.waiting) > 0 && t.admitLocked(now) {
		t.waiting[0] <- now
		t.waiting = t.waiting[1:]
	}
}

// admitLocked counts another read as in flight, and reports true, if the limit allows that.
func (t *Tracker) admitLocked(now time.Time) bool {
	full := t.reads >= minReads && time.Duration(t.reads+1)*t.readCost > max(readBudget, t.pause)
	if full && now.Sub(t.lastSlow) < memory && t.delaysWritesLocked(now) {
		return false
	}
	t.reads++
	return true
}

// delaysWritesLocked reports whether clients are sending writes that wait for the drive.
func (t *Tracker) delaysWritesLocked(now time.Time) bool {
	if t.onDevice && now.Sub(t.lastLarge) > largeMemory {
		return false
	}
	return t.writes > 0 || now.Sub(t.began) < memory
}
