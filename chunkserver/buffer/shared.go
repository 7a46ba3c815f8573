package buffer

import (
	"math/bits"
	"strings"
	"sync"
	"sync/atomic"
	"unsafe"
)

// Shared is a reference-counted buffer. Each holder pins it.
type Shared struct {
	Bytes []byte // ends on a page boundary, so trailing blocks are aligned for O_DIRECT

	backing []byte
	pool    *sync.Pool
	pins    atomic.Int32 // Invariant: positive unless the buffer is in the pool
}

// sharedPools[i] holds buffers of 2^i blocks, plus one block for headers.
var sharedPools [bits.UintSize]sync.Pool

// Share returns a buffer of n bytes with undefined content, pinned once.
func Share(n int) *Shared {
	blocks := max(2, (n+minSize-1)/minSize)
	i := bits.Len(uint(blocks - 2))
	s, _ := sharedPools[i].Get().(*Shared)
	if s == nil {
		s = &Shared{backing: advised(aligned((1<<i + 1) * minSize)), pool: &sharedPools[i]}
	}
	s.Bytes = s.backing[len(s.backing)-n:]
	s.pins.Store(1)
	return s
}

// aligned allocates n page-aligned bytes. It uses strings.Builder to skip zeroing them, which would
// take longer than copying the data in.
func aligned(n int) []byte {
	for more := 0; ; more = minSize {
		var backing strings.Builder
		backing.Grow(n + more)
		backing.WriteByte(0)
		first := unsafe.StringData(backing.String())
		if skip := int(-uintptr(unsafe.Pointer(first)) % minSize); skip <= more {
			return unsafe.Slice(first, n+more)[skip:][:n:n]
		}
	}
}

// Pin adds a reference. The buffer must already be pinned.
func (s *Shared) Pin() {
	if s.pins.Add(1) < 2 {
		panic("buffer: Pin of a released buffer")
	}
}

// Unpin releases a reference from Pin or Share. The last Unpin returns the buffer to the pool.
func (s *Shared) Unpin() {
	switch left := s.pins.Add(-1); {
	case left > 0:
		return
	case left < 0:
		panic("buffer: Unpin without a matching Pin")
	}
	spoil(s.Bytes)
	s.Bytes = nil
	s.pool.Put(s)
}
