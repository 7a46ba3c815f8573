// Package relay lets the data of a large write reach a secondary apart from its entry, so that each
// byte crosses each machine's link once per direction. Otherwise a primary would send every byte twice,
// and a stream would get half of the link.
//
// The data of one write is a payload. It can take two shortcuts:
//
//   - A gateway deposits it with a secondary in its own process, before it submits the write.
//   - The primary sends it to one secondary, which relays it to the other.
//
// The primary always has the data before it orders the entry, and keeps it until the commit. It
// selects the shortcuts ([Router]), and only for the first transmission to in-sync members. The
// secondary that takes one gets a detached entry, which has the payload's ID instead of the data. Its
// [Inbox] delivers that entry once [Payloads] has the data and the checksums match. The copyset's later
// messages wait behind it, so package replica sees the same messages in the same order.
//
// If payloads are missing or slow, the inbox drops all that waits and tells the primary. For each copyset
// concerned, the two then act as after a new connection: the primary probes the member and resends the
// entries with their data. This takes less time than a member may stall, so a fault of another machine
// never makes it lag.
package relay

import (
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

const (
	// maxHeld bounds the bytes of payloads that wait for their entries.
	maxHeld = 128 << 20
	// holdPeriod is how long a payload waits at least. It is dropped within twice that time.
	holdPeriod = 3 * time.Second
)

// A payload is data and its buffer.
type payload struct {
	data   []byte
	memory chunk.Memory
}

// Payloads matches the payloads that reach a chunkserver with their entries, whichever comes first. The
// zero value is empty.
type Payloads struct {
	mu     sync.Mutex
	young  map[wire.PayloadID]payload // arrived in the current period; pinned
	old    map[wire.PayloadID]payload // arrived in the previous period; pinned
	bytes  int                        // of young and old
	timer  *time.Timer                // ends the current period; nil if none has begun
	wanted map[wire.PayloadID]*item
}

// Put adds a payload, and reports whether there was room for it. It may deliver messages, so the caller
// must call turn.End.
func (p *Payloads) Put(id wire.PayloadID, data []byte, memory chunk.Memory) bool {
	got := payload{data, memory}
	waiting, ok := p.put(id, got)
	if waiting != nil {
		waiting.inbox.supply(waiting, got)
	}
	return ok
}

// put returns the entry that waits for a payload, or else holds the payload.
func (p *Payloads) put(id wire.PayloadID, got payload) (waiting *item, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	waiting = p.wanted[id]
	if waiting != nil {
		delete(p.wanted, id)
		return waiting, true
	}
	_, repeated := p.young[id]
	if repeated || len(got.data) == 0 || p.bytes+len(got.data) > maxHeld {
		return nil, false
	}
	if p.young == nil {
		p.young = make(map[wire.PayloadID]payload)
	}
	if p.timer == nil {
		p.timer = time.AfterFunc(holdPeriod, p.expire)
	}
	got.memory.Pin()
	p.young[id] = got
	p.bytes += len(got.data)
	return nil, true
}

// take returns an entry's payload, which the caller must unpin. If that has not arrived, the entry's
// inbox gets it later.
func (p *Payloads) take(it *item) (payload, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, held := range []map[wire.PayloadID]payload{p.young, p.old} {
		if got, ok := held[it.id]; ok {
			delete(held, it.id)
			p.bytes -= len(got.data)
			return got, true
		}
	}
	if p.wanted == nil {
		p.wanted = make(map[wire.PayloadID]*item)
	}
	p.wanted[it.id] = it
	return payload{}, false
}

// forget ends an entry's wait.
func (p *Payloads) forget(it *item) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.wanted, it.id)
}

// expire ends a period.
func (p *Payloads) expire() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, got := range p.old {
		p.bytes -= len(got.data)
		got.memory.Unpin()
	}
	p.old, p.young = p.young, nil
	if len(p.old) == 0 {
		p.timer = nil
		return
	}
	p.timer.Reset(holdPeriod)
}
