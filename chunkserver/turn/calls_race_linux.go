//go:build race

package turn

import (
	"bytes"

	"golang.org/x/sys/unix"
)

// Race builds use the ordinary system call wrappers, which give the race detector a happens-before
// edge from each send to the matching receive.

func read(fd int, p []byte) (int, error) { return unix.Read(fd, p) }

type vectors struct{}

// write sends a copy, because package unix reports its read of the buffer to the detector only
// after the call. By then the reply may have arrived and the buffers may have been reused.
func (vectors) write(fd int, bufs [][]byte) (int, error) {
	return unix.Write(fd, bytes.Join(bufs, nil))
}
