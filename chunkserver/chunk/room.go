package chunk

import (
	"fmt"
	"math"
)

// Room is an amount of storage capacity, in bytes and in files. Files matter because each layer is
// a file, and many file systems have a fixed number of inodes.
type Room struct {
	Bytes uint64
	Files uint64
}

// Boundless is the value of Room.Files on a file system without an inode limit.
const Boundless = math.MaxUint64

// With returns the sum of r and more.
func (r Room) With(more Room) Room {
	sum := Room{Bytes: r.Bytes + more.Bytes, Files: r.Files}
	if r.Files != Boundless {
		sum.Files += more.Files
	}
	return sum
}

// Without returns r minus taken, clamped at zero.
func (r Room) Without(taken Room) Room {
	left := Room{Bytes: r.Bytes - min(r.Bytes, taken.Bytes), Files: r.Files}
	if r.Files != Boundless {
		left.Files -= min(r.Files, taken.Files)
	}
	return left
}

// Admit returns [ErrNoSpace] unless r can hold an operation that adds n bytes of data and may
// create a layer file.
func (r Room) Admit(n int) error {
	switch {
	case uint64(n) > r.Bytes:
		return fmt.Errorf("%w: %d bytes requested, %d free outside the reserve", ErrNoSpace, n, r.Bytes)
	case n > 0 && r.Files == 0:
		return fmt.Errorf("%w: the file system is out of inodes", ErrNoSpace)
	}
	return nil
}
