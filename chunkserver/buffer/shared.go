package buffer

import (
	"math/bits"
	"strings"
	"sync"
	"sync/atomic"
	"unsafe"
)

// Shared is memory that several need, each for another time: each holder pins it. Share returns it
// pinned once.
type Shared struct {
	Bytes []byte // end where a block of memory does, so that blocks at their end can go to a disk as they are

	room []byte
	pool *sync.Pool
	pins atomic.Int32 // Invariant: above 0 unless it is in the pool
}

// sharedPools holds at i what has 2^i blocks and one more, for what comes with them.
var sharedPools [bits.UintSize]sync.Pool

// Share returns n bytes with any content.
func Share(n int) *Shared {
	blocks := max(2, (n+least-1)/least)
	i := bits.Len(uint(blocks - 2))
	s, _ := sharedPools[i].Get().(*Shared)
	if s == nil {
		s = &Shared{room: advised(aligned((1<<i + 1) * least)), pool: &sharedPools[i]}
	}
	s.Bytes = s.room[len(s.room)-n:]
	s.pins.Store(1)
	return s
}

// aligned returns n bytes that begin where a block of memory does. They are not cleared: that
// would take longer than to copy data there.
func aligned(n int) []byte {
	for more := 0; ; more = least {
		var room strings.Builder
		room.Grow(n + more)
		room.WriteByte(0)
		first := unsafe.StringData(room.String())
		if skip := int(-uintptr(unsafe.Pointer(first)) % least); skip <= more {
			return unsafe.Slice(first, n+more)[skip:][:n:n]
		}
	}
}

// Pin keeps the memory as it is until Unpin. Somebody must have pinned it.
func (s *Shared) Pin() {
	if s.pins.Add(1) < 2 {
		panic("buffer: shared memory is pinned that nobody has any more")
	}
}

// Unpin ends one Pin, or what Share began. With the last one the memory is used again.
func (s *Shared) Unpin() {
	switch left := s.pins.Add(-1); {
	case left > 0:
		return
	case left < 0:
		panic("buffer: shared memory is unpinned more often than it was pinned")
	}
	spoil(s.Bytes)
	s.Bytes = nil
	s.pool.Put(s)
}
