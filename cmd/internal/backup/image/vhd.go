package image

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
)

// A fixed VHD is a raw image followed by a footer, so its first bytes do not identify it. The other kinds
// of VHD start with a copy of the footer.
const (
	footerSize = 512

	// Offsets of fields in the footer.
	footerDiskSize = 48
	footerDiskType = 60

	differencingVHD = 4 // the disk type of an image that holds only the changes to its parent

	// dmgTrailer starts the last sector of a DMG, which is the only other format that is known by its end.
	dmgTrailer = "koly\x00\x00\x00\x04"
)

// footerLength returns how many bytes at the end of an image are the footer of a fixed VHD. Tail holds
// the last footerSize of its size bytes, or all of them.
func footerLength(name string, tail []byte, size int64, required bool) (int64, error) {
	found := len(tail) == footerSize && bytes.HasPrefix(tail, []byte("conectix"))
	switch {
	case hasMagic(tail, 0, dmgTrailer):
		return 0, fmt.Errorf("%s is a DMG%s%s", name, convertIt, useRaw)
	case !found && required:
		return 0, fmt.Errorf("%s is incomplete: it lacks the footer of a VHD%s", name, useRaw)
	case !found:
		return 0, nil
	}
	if declared := binary.BigEndian.Uint64(tail[footerDiskSize:]); declared != uint64(size-footerSize) {
		return 0, fmt.Errorf("%s is incomplete or corrupt: it ends with the footer of a VHD of %d bytes, but holds %d%s", name, declared, size-footerSize, useRaw)
	}
	return footerSize, nil
}

// footerBuffer is the size of the buffer of withoutFooter. Each byte is copied through it, so it should fit the CPU's cache.
const footerBuffer = 128 << 10

// withoutFooter reads a raw image or a fixed VHD from a stream, and omits the footer.
type withoutFooter struct {
	name     string
	from     *bufio.Reader
	required bool
	read     int64
	found    bool // the stream has ended with a footer
}

func (w *withoutFooter) Read(p []byte) (int, error) {
	ahead, err := w.from.Peek(min(len(p)+footerSize, w.from.Size()))
	keep := int64(footerSize) // the bytes that may be the footer
	if err == io.EOF {
		keep, err = footerLength(w.name, ahead[max(len(ahead)-footerSize, 0):], w.read+int64(len(ahead)), w.required)
		w.found = keep > 0
		if err == nil && keep == int64(len(ahead)) {
			err = io.EOF
		}
	}
	if err != nil {
		return 0, err
	}
	n := copy(p, ahead[:int64(len(ahead))-keep])
	w.read += int64(n)
	_, err = w.from.Discard(n)
	return n, err
}
