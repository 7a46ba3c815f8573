package nbd

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

// Memory bounds the buffers of in-flight requests. Half of it is divided into seats, a fixed
// reservation per connection, so that every connection makes progress even if other clients
// stop reading replies. The other half is shared: a connection may borrow up to an eighth of
// what the others have left.
type Memory struct {
	seats  int64 // maximum number of connections
	taken  atomic.Int64
	shared int64 // bytes that connections can borrow
	lent   atomic.Int64
}

const (
	// seat is the buffer memory reserved for each connection. If no more can be borrowed, a
	// larger request passes through it in parts.
	seat = 64 << 10

	defaultMemory = 512 << 20

	// scarceLoan bounds what a connection may borrow while the machine is low on memory. Each
	// byte in flight is also buffered by every replica, which may run on the same machine.
	// It also applies while the device is short of space, because its writes may then wait for long.
	scarceLoan = 2 << 20
)

var errFull = errors.New("nbd: server is full")

// NewMemory returns a Memory of the given size. It admits one connection per 256 KiB.
func NewMemory(bytes int64) *Memory {
	return &Memory{seats: bytes / 2 / (seat + readAheadSize), shared: bytes / 2}
}

// common is shared by all servers whose Memory is nil.
var common = NewMemory(defaultMemory)

// Connections returns the current and the maximum number of connections with an open export.
// A nil Memory stands for the default one.
func (m *Memory) Connections() (now, most int64) {
	m = cmp.Or(m, common)
	return m.taken.Load(), m.seats
}

// join reserves a seat for a connection.
func (m *Memory) join(maxRequests int) (*budget, error) {
	if m.taken.Add(1) > m.seats {
		m.taken.Add(-1)
		return nil, fmt.Errorf("%w: its memory allows %d connections; raise --nbd-memory or use another gateway", errFull, m.seats)
	}
	b := &budget{memory: m, maxRequests: maxRequests}
	b.released.L = &b.mu
	return b, nil
}

// lend lends n more bytes to a connection, if that stays within its fair share.
func (m *Memory) lend(borrowed, n int64) bool {
	for {
		lent := m.lent.Load()
		if borrowed+n > (m.shared-lent+borrowed)/8 {
			return false
		}
		if m.lent.CompareAndSwap(lent, lent+n) {
			return true
		}
	}
}

// budget bounds one connection's in-flight requests and bytes. Only the connection's reader
// acquires, and it waits only for the connection's own requests.
type budget struct {
	memory      *Memory
	maxRequests int
	device      thinDevice // nil for any other

	mu       sync.Mutex
	released sync.Cond
	requests int
	bytes    int64
}

// acquire waits until a request with the given buffer size, a power of two or zero, is admitted.
// It returns the size granted, which is smaller only if nothing else is in flight.
func (b *budget) acquire(bytes int64) (got int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	ended := false
	for b.requests > 0 && (b.requests >= b.maxRequests || !b.take(bytes)) {
		if !ended { // send deferred requests first, or the wait might never end
			b.mu.Unlock()
			turn.End()
			b.mu.Lock()
			ended = true
			continue
		}
		b.released.Wait()
	}
	if b.requests == 0 {
		for !b.take(bytes) {
			bytes /= 2
		}
	}
	b.requests++
	return bytes
}

// extend adds n bytes to a request in flight, if they fit without waiting.
func (b *budget) extend(n int64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.take(n)
}

// take adds n in-flight bytes if they fit. mu must be held.
func (b *budget) take(n int64) bool {
	has, needs := borrowed(b.bytes), borrowed(b.bytes+n)
	if needs > has && (needs > scarceLoan && b.scarce() || !b.memory.lend(has, needs-has)) {
		return false
	}
	b.bytes += n
	return true
}

// scarce reports whether scarceLoan applies.
func (b *budget) scarce() bool { return buffer.Scarce() || b.device != nil && b.device.ShortOfSpace() }

// A thinDevice is a Device whose writes may wait for space.
type thinDevice interface {
	// ShortOfSpace reports, without blocking, that writes are likely to wait.
	ShortOfSpace() bool
}

// release undoes one acquire.
func (b *budget) release(bytes int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.memory.lent.Add(borrowed(b.bytes-bytes) - borrowed(b.bytes))
	b.requests--
	b.bytes -= bytes
	b.released.Signal()
}

// leave frees the seat. No request may be in flight.
func (b *budget) leave() { b.memory.taken.Add(-1) }

// borrowed returns how many of the in-flight bytes exceed the connection's seat.
func borrowed(bytes int64) int64 { return max(0, bytes-seat) }
