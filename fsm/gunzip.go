package fsm

import (
	"bufio"
	"io"

	"github.com/klauspost/compress/gzip"
)

const magic = "\x1f\x8b"

// Unpack returns the content of r, which it unpacks if r begins like a gzip file.
func Unpack(r io.Reader) (io.Reader, error) {
	buffered := bufio.NewReader(r)
	head, _ := buffered.Peek(len(magic)) // the caller's next read meets the same error
	if string(head) != magic {
		return buffered, nil
	}
	return gzip.NewReader(buffered)
}
