package chunkserver

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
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

// pinCounter is memory that counts its pins.
type pinCounter struct{ pins atomic.Int32 }

func (m *pinCounter) Pin()   { m.pins.Add(1) }
func (m *pinCounter) Unpin() { m.pins.Add(-1) }

// No event follows the last commit of an idle secondary, so that commit must release the written data.
func TestIdleSecondaryPinsNoData(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cell := newCell(t, 2)
		cell.configure(cell.config(0, 1, 1))
		cell.client(1).mustWrite(0, 1, 0, 1)
		time.Sleep(2 * tickPeriod)

		// The test poses as the primary, which must not get acknowledgments for an entry that it lacks.
		cell.hosts[0].stop()
		secondary := cell.hosts[1].server.copyset(0)
		receive := func(m replica.Message) {
			if err := secondary.step(replica.Receive{From: 1, Message: m}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(2 * tickPeriod)
		}

		memory := new(pinCounter)
		entry := chunk.Entry{Epoch: 1, LSN: chunk.LSN(secondary.durable.Load()) + 1, Op: write(0, 2)}
		entry.Op.Memory = memory
		receive(replica.Message{Kind: replica.Append, Epoch: 1, Entry: entry})
		if memory.pins.Load() == 0 {
			t.Fatal("the uncommitted entry is not pinned")
		}

		receive(replica.Message{Kind: replica.Commit, Epoch: 1, LSN: entry.LSN})
		if pins := memory.pins.Load(); pins != 0 {
			t.Errorf("the committed entry has %d pins", pins)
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
