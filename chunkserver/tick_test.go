package chunkserver

import (
	"slices"
	"testing"
)

// A copyset that has been written to stops its ticker on every member, and restarts it for the
// next write.
func TestIdleCopysetHasNoTicks(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 2)
		cell.configure(cell.config(0, 1, 1))
		gateway := cell.client(1)
		for fill := range byte(2) {
			gateway.mustWrite(0, 1, 0, fill)
			cell.await("an idle copyset", func() bool { // checked at every heartbeat
				return !slices.ContainsFunc(cell.hosts, func(h *host) bool {
					c := h.server.copyset(0)
					c.mu.Lock()
					defer c.mu.Unlock()
					return c.ticking || !c.core.Idle()
				})
			})
		}
	})
}

// An append that waits for space in the store holds its copyset's lock. Heartbeats must continue
// and report the wait, or the leader takes a busy chunkserver for dead.
func TestHeartbeatsContinueUnderBackpressure(t *testing.T) {
	t.Parallel()
	cell := newCell(t, 1)
	cell.configure(cell.config(0, 1, 1))
	cell.client(1).mustWrite(0, 1, 0, 1)
	c := cell.hosts[0].server.copyset(0)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.awaitStore(func(done func(error)) error {
		defer done(nil)
		first := -1
		cell.await("heartbeats", func() bool {
			if first < 0 {
				first = cell.beats[1]
			}
			return cell.beats[1] >= first+2
		})
		cell.await("a pending round", func() bool {
			disk := cell.signs[1].Disk
			return disk.Pending && disk.Rounds > 0 && disk.Busy > 0 && disk.Bytes > 0
		})
		return nil
	})
	if past := c.server.summarize(); past.Copies != 1 || past.Promised != 1 { // as for a new leader
		t.Errorf("summary = %+v, want one replica in epoch 1", past)
	}
}
