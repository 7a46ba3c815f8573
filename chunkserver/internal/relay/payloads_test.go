package relay

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// pins counts the references to buffers.
type pins struct{ atomic.Int64 }

func (p *pins) Pin()   { p.Add(1) }
func (p *pins) Unpin() { p.Add(-1) }

func TestPayloadsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var payloads Payloads
		var held pins
		data := make([]byte, chunk.MaxOp)
		for round := range 2 {
			for i := range 1000 {
				payloads.Put(wire.PayloadID{Serial: uint64(1000*round + i)}, data, &held)
			}
			if held.Load() != maxHeld/chunk.MaxOp {
				t.Errorf("%d payloads are held, want %d", held.Load(), maxHeld/chunk.MaxOp)
			}
			time.Sleep(2 * holdPeriod)
			synctest.Wait()
			if held.Load() != 0 {
				t.Errorf("%d payloads are held after their deadline", held.Load())
			}
		}
	})
}

// detached returns an entry of zeros without its data.
func detached(id chunk.CopysetID, size int) replica.Message {
	op := chunk.Op{Kind: chunk.OpWrite, Len: uint32(size), Sums: chunk.Checksums(nil, make([]byte, size))}
	return replica.Message{Kind: replica.Append, Copyset: id, Entry: chunk.Entry{Op: op}}
}

func TestQueueIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var held pins
		var delivered int
		var begins func()
		inbox := NewInbox(new(Payloads), func(replica.Message) { delivered++ }, func(_ chunk.CopysetID, fn func()) { begins = fn })
		defer inbox.Close()
		inbox.AddDetached(detached(0, MinSize), wire.PayloadID{})
		for range 2 * maxQueued / chunk.MaxOp {
			inbox.Add(replica.Message{}, &held, chunk.MaxOp)
		}
		if begins == nil || held.Load() != 0 || delivered != 0 {
			t.Fatalf("resend requested: %t; %d messages are held and %d delivered", begins != nil, held.Load(), delivered)
		}
		begins()
		inbox.Add(replica.Message{}, &held, 0)
		if delivered != 1 {
			t.Error("the stream did not resume")
		}
	})
}

// One relay has failed, while payloads arrive quickly from another.
func TestWaitIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var payloads Payloads
		var held pins
		lost := make(chan chunk.CopysetID, 2)
		inbox := NewInbox(&payloads, func(replica.Message) {}, func(id chunk.CopysetID, _ func()) { lost <- id })
		defer inbox.Close()
		began := time.Now()
		inbox.AddDetached(detached(1, MinSize), wire.PayloadID{})
		entry, data := detached(2, chunk.MaxOp), make([]byte, chunk.MaxOp)
		for serial := uint64(1); len(lost) == 0 && time.Since(began) < 2*maxWait; serial++ {
			inbox.AddDetached(entry, wire.PayloadID{Serial: serial})
			payloads.Put(wire.PayloadID{Serial: serial}, data, &held)
			time.Sleep(checkPeriod / 8)
		}
		if waited := time.Since(began); waited < maxWait || waited > maxWait+checkPeriod || <-lost != 1 {
			t.Errorf("the entry waited for %v, want %v", waited, maxWait)
		}
	})
}
