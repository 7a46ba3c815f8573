// Package buffer lends memory for data in passing. What is read or written is
// needed for a moment at each place that it comes through: to clear new memory for
// it, and to collect that, would take longer than copying the data.
//
// Memory that one after the other has is taken, passed on, and given back by the last ([Take],
// [Give]). Memory that several need, each for another time, is [Shared]:
//
//   - A holder pins it to keep it for longer than the call that brought it, and unpins it when done.
//     Nobody pins for others.
//   - It is used again when nobody has it pinned.
//
// To give back nothing, or never to unpin, costs only work: the garbage collector takes what nobody refers
// to. So that is what to do where it is not certain who has the memory still. To give back early destroys data,
// in all copies at once. Tests find that: see [Spoil].
package buffer

import (
	"math/bits"
	"sync"
	"sync/atomic"
	"unsafe"
)

// least is the size of the smallest buffers. The others are powers of two, too.
const least = 4096

// pools holds buffers of 2^i bytes at i, by their first byte.
var pools [bits.UintSize]sync.Pool

// Size returns how much memory a buffer for n bytes takes.
func Size(n int) int { return 1 << class(n) }

func class(n int) int { return bits.Len(uint(max(n, least) - 1)) }

// Take returns n bytes with any content. Their last holder may give them back.
func Take(n int) []byte {
	if first, ok := pools[class(n)].Get().(*byte); ok {
		return unsafe.Slice(first, Size(n))[:n]
	}
	return advised(make([]byte, n, Size(n)))
}

// Give takes back what Take has returned. Nobody may refer to it any more.
func Give(b []byte) {
	if cap(b) != Size(cap(b)) {
		panic("buffer: this was not taken from here")
	}
	spoil(b[:cap(b)])
	pools[class(cap(b))].Put(unsafe.SliceData(b))
}

// spoils is set while what is given back is filled with garbage.
var spoils atomic.Bool

// Spoil has all memory that is given back filled with garbage, or ends that. Tests of whatever passes
// data on call it first, so that they find memory that is used after it was given back.
func Spoil(on bool) { spoils.Store(on) }

func spoil(b []byte) {
	if !spoils.Load() || len(b) == 0 {
		return
	}
	b[0] = 0xdb
	for done := 1; done < len(b); done *= 2 {
		copy(b[done:], b[:done])
	}
}
