// Package diskload follows the requests that a chunkserver has in flight on its drive.
//
// It times the writes, so that the leader can detect a slow or stalled drive; see [wire.DiskLoad]. It
// also limits the reads while clients write, because a flush waits for the reads that the drive has
// already queued. On a hard disk, 32 of them take a tenth of a second or more.
//
// With a journal device, small writes do not wait for the drive; see [Tracker.SetJournal].
package diskload

import (
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// Tracker follows the requests of one drive. The zero value is ready for use.
type Tracker struct {
	mu   sync.Mutex
	load wire.DiskLoad

	writes int       // in flight
	left   int       // completions until the current round ends
	began  time.Time // start of the current round, or end of the last one

	pause time.Duration // moving average of the time between two rounds

	copies       int       // writes of resyncs in flight
	copyProgress time.Time // when one of them last ended, or the first began

	counted time.Time // when the last read of countReadLocked ended

	onDevice  bool           // the journal is not on the drive
	lastLarge time.Time      // start of the last write that may have needed a sync of the drive, if onDevice
	stalled   *wire.DiskLoad // the counters when the drive stalled behind a journal device; nil if it works

	reads     int              // the reads in flight that count toward the limit
	forgotten time.Time        // reads that began before this time are stuck, and no longer count
	waiting   []chan time.Time // reads above the limit, oldest first; empty unless reads are in flight
	readCost  time.Duration    // moving average of the drive's time per slow read
	lastSlow  time.Time        // when the last slow read ended
}

// StartWrite records a write with n bytes of data. The caller must call it before it can block in the
// store. The clock is read once per round, not per write.
func (t *Tracker) StartWrite(n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.load.Bytes += uint64(n)
	if t.onDevice && n >= chunk.PartSize {
		t.lastLarge = time.Now()
	}
	t.writes++
	if t.writes == 1 {
		now := time.Now()
		if t.load.Rounds > 0 {
			t.pause += (min(now.Sub(t.began), memory) - t.pause) / pauseSmoothing
		}
		t.began, t.left = now, 1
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
	if t.writes > 0 { // the next round follows without a pause
		t.pause -= t.pause / pauseSmoothing
	}
	t.began, t.left = now, t.writes
}

// readUnit is the amount of data that counts as one quiet read. A fragmented read can take a seek for
// each block, and a healthy drive must not look slow because of that.
const readUnit = 16 << 10

// countReadLocked adds a read of n bytes to the counters. The caller omits the reads that a cache has served.
func (t *Tracker) countReadLocked(began, now time.Time, n int) {
	switch {
	case t.writes > 0:
		t.load.Reads++
		t.load.ReadBytes += uint64(n)
	case t.onDevice && began.Sub(t.began) < writeBackTime: // a write-back may have delayed it
	case !began.Before(t.began): // no round has delayed it
		t.load.QuietReads += uint64((n + readUnit - 1) / readUnit)
		// Concurrent reads share the drive, so each is charged only the time since the previous one ended.
		t.load.QuietBusy += min(now.Sub(began), now.Sub(t.counted))
	}
	t.counted = now
}

const (
	// writeBackTime is how long a store with a journal device may take to write a record to its drive.
	writeBackTime = time.Minute
	// probeStall is the duration of a probe from which the drive has stalled. A busy hard disk needs half a second.
	probeStall = 2 * time.Second
)

// SetJournal records whether the journal is on a device, and for how long a probe of the drive has been waiting.
//
// Behind a device, the rounds continue after the drive has stalled, until the write-back buffer is full. The leader
// must not wait for that, because reads hang meanwhile. So a stalled probe counts as a round that does not end.
func (t *Tracker) SetJournal(onDevice bool, probe time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.onDevice = onDevice
	switch {
	case probe < probeStall:
		t.stalled = nil
	case t.stalled == nil:
		frozen := t.load
		frozen.Pending = true
		t.stalled = &frozen
	}
}

// Load returns the counters.
func (t *Tracker) Load() wire.DiskLoad {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.stalled != nil {
		return *t.stalled
	}
	t.load.Pending = t.writes > 0 || t.copiesStalledLocked()
	return t.load
}
