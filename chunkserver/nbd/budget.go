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

// Memory bounds what servers take for requests that have been read and not answered. One half
// is dealt out: every connection has its seat, which no other can use up. So every connection
// goes on, whatever others ask for and do not take. The other half is lent: a connection may
// have as much as an eighth of what the others have left of it.
type Memory struct {
	seats  int64 // connections that there is room for
	taken  atomic.Int64
	shared int64 // bytes to be lent
	lent   atomic.Int64
}

const (
	// seat is the memory for data that a connection has for itself. Larger requests
	// pass through it in parts, if there is no other.
	seat = 64 << 10

	defaultMemory = 512 << 20

	// scarceLoan bounds what a connection may borrow while the machine is low on memory. Each
	// byte in flight is also buffered by every replica, which may run on the same machine.
	scarceLoan = 2 << 20
)

var errFull = errors.New("nbd: server is full")

// NewMemory returns a Memory of so many bytes. It has room for one connection for each 256
// KiB.
func NewMemory(bytes int64) *Memory {
	return &Memory{seats: bytes / 2 / (seat + readAheadSize), shared: bytes / 2}
}

// common is the memory of servers that are given none.
var common = NewMemory(defaultMemory)

// Connections returns how many connections have opened an export, and how many can. A nil
// Memory stands for that of servers that are given none.
func (m *Memory) Connections() (now, most int64) {
	m = cmp.Or(m, common)
	return m.taken.Load(), m.seats
}

// join gives a connection its seat.
func (m *Memory) join(maxRequests int) (*budget, error) {
	if m.taken.Add(1) > m.seats {
		m.taken.Add(-1)
		return nil, fmt.Errorf("%w: its memory has room for %d connections; give it more, or connect to another one", errFull, m.seats)
	}
	b := &budget{memory: m, maxRequests: maxRequests}
	b.released.L = &b.mu
	return b, nil
}

// lend lends a connection n bytes more than it has borrowed, if that is fair.
func (m *Memory) lend(borrowed, n int64) bool {
	if borrowed+n > scarceLoan && buffer.Scarce() {
		return false
	}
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

// budget bounds what one connection has in flight. Only the connection's reader
// acquires. It waits for nobody but the connection's own requests.
type budget struct {
	memory      *Memory
	maxRequests int

	mu       sync.Mutex
	released sync.Cond
	requests int
	bytes    int64
}

// acquire waits until a request may be in flight whose data takes so many bytes, which is a
// power of two or none. It returns how much memory the request has: less than that only if
// nothing else is in flight.
func (b *budget) acquire(bytes int64) (got int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	ended := false
	for b.requests > 0 && (b.requests >= b.maxRequests || !b.take(bytes)) {
		if !ended { // or what it waits for might not have been sent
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

// take adds n bytes to those in flight, if there is room. mu must be held.
func (b *budget) take(n int64) bool {
	if more := borrowed(b.bytes+n) - borrowed(b.bytes); more > 0 && !b.memory.lend(borrowed(b.bytes), more) {
		return false
	}
	b.bytes += n
	return true
}

// release gives back what one acquire took.
func (b *budget) release(bytes int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.memory.lent.Add(borrowed(b.bytes-bytes) - borrowed(b.bytes))
	b.requests--
	b.bytes -= bytes
	b.released.Signal()
}

// leave gives the seat to whoever comes next, when nothing is in flight any more.
func (b *budget) leave() { b.memory.taken.Add(-1) }

// borrowed is how much of the bytes in flight has no place on the connection's seat.
func borrowed(bytes int64) int64 { return max(0, bytes-seat) }
