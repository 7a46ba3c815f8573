// Package buffer pools I/O buffers with sync.Pool. Data passes through each stage only briefly, and
// zeroing and garbage-collecting a new buffer would cost more than copying the data.
//
// A buffer with one owner at a time comes from [Take], and its last owner returns it with [Give]. A
// buffer with several concurrent holders is [Shared] and reference-counted:
//
//   - A callee that retains the buffer after it returns must pin it, and unpin it when done. Each
//     holder pins only for itself.
//   - The buffer is reused when the last pin is released.
//
// Omitting Give or Unpin is safe, because the garbage collector frees the buffer; do that when
// ownership is unclear. Releasing a buffer too early corrupts data on all replicas at once. Tests
// detect that with [Spoil].
package buffer

import (
	"math/bits"
	"sync"
	"sync/atomic"
	"unsafe"
)

// minSize is the size of the smallest buffer, in bytes. All sizes are powers of two.
const minSize = 4096

// pools[i] holds buffers of 2^i bytes, as pointers to their first byte.
var pools [bits.UintSize]sync.Pool

// Size returns the capacity of the buffer that Take(n) returns.
func Size(n int) int { return 1 << class(n) }

func class(n int) int { return bits.Len(uint(max(n, minSize) - 1)) }

// Take returns a buffer of n bytes with undefined content. Its last owner may pass it to Give.
func Take(n int) []byte {
	if first, ok := pools[class(n)].Get().(*byte); ok {
		return unsafe.Slice(first, Size(n))[:n]
	}
	return advised(make([]byte, n, Size(n)))
}

// Give returns a buffer from Take to the pool. No reference to it may remain in use.
func Give(b []byte) {
	if cap(b) != Size(cap(b)) {
		panic("buffer: Give of a buffer that Take did not return")
	}
	spoil(b[:cap(b)])
	pools[class(cap(b))].Put(unsafe.SliceData(b))
}

// spoils enables the poisoning of released buffers.
var spoils atomic.Bool

// Spoil sets whether released buffers are overwritten with a poison pattern. Tests of code that
// passes buffers on enable it to detect use after release.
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
