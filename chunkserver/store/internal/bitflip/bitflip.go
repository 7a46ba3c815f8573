// Package bitflip locates a single flipped bit from a CRC32C.
//
// Up to 256 MiB, each flipped bit changes the CRC in its own way, and two flipped bits never look like
// one. But arbitrary corruption of n bytes passes for one flipped bit with a probability of 8n/2^32. So a
// caller must not correct user data, and must validate whatever else it corrects.
package bitflip

import (
	"hash/crc32"
	"math/bits"
)

// A Bit is the position of a bit in a buffer. The least significant bit of the first byte is 0.
type Bit int

// Flip inverts the bit in b.
func (at Bit) Flip(b []byte) { b[at/8] ^= 1 << (at % 8) }

// Locate returns the bit whose flip has changed the CRC32C of n bytes from want to got, if there is one.
func Locate(n int, got, want uint32) (at Bit, found bool) {
	change := uint32(1) // what a flip of the bit does to the CRC, after the shifts below
	for at := Bit(8*n - 1); at >= 0; at-- {
		change = change>>1 ^ crc32.Castagnoli*(change&1)
		if change == got^want {
			return at, true
		}
	}
	return 0, false
}

// Correct undoes one flipped bit in b or in its stored CRC32C. got is the CRC32C of b as it is. Correct
// returns the right CRC32C, or false if one bit does not explain the difference.
func Correct(b []byte, got, stored uint32) (sum uint32, ok bool) {
	if bits.OnesCount32(got^stored) <= 1 {
		return got, true
	}
	at, ok := Locate(len(b), got, stored)
	if ok {
		at.Flip(b)
	}
	return stored, ok
}
