package image

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
)

// A small file can declare a huge disk, or unpack to any amount of data. These limits refuse it before that
// costs hours or fills the temporary directory.

// MaxSize is the size of the largest volume, in bytes.
const MaxSize = 20 << 40

// ErrTooLarge means that the disk of an image exceeds the limit that was passed to Open.
var ErrTooLarge = errors.New("is too large")

func checkSize(name string, size uint64, limit int64) error {
	if size > uint64(limit) {
		return fmt.Errorf("%s %w: its disk has %d bytes, and the volume at most %d", name, ErrTooLarge, size, limit)
	}
	return nil
}

// declaredSize returns the size of the disk according to an image's first bytes, or 0 if they do not tell.
func declaredSize(format Format, start []byte) uint64 {
	var header [headerSize]byte
	copy(header[:], start)
	switch magic := string(header[:4]); {
	case format == Qcow2 && magic == "QFI\xfb":
		return binary.BigEndian.Uint64(header[24:])
	case format == VMDK && magic == "KDMV":
		return min(binary.LittleEndian.Uint64(header[12:]), 1<<54) * sectorSize
	case format == VHD && magic == "cone":
		return binary.BigEndian.Uint64(header[footerDiskSize:])
	}
	return 0
}

// maxFileSize returns how large an unpacked image of a disk may be. It allows for tables and a few internal snapshots.
func maxFileSize(disk int64) int64 { return 4*disk + 256<<20 }

// maxSkipped is how many more bytes an unpacker may read from another one than it yields. It bounds
// what is unpacked only to be discarded, such as the other files of a compressed archive.
const maxSkipped = 4 << 30

// skipGuard is the input of an unpacker. It fails once the unpacker has skipped too much.
type skipGuard struct {
	packed io.Reader
	credit atomic.Int64 // bytes that may still be read; xz reads in another goroutine
}

func (g *skipGuard) Read(p []byte) (int, error) {
	if g.credit.Load() <= 0 {
		return 0, fmt.Errorf("it has over %d GiB besides the disk: extract the image from it", maxSkipped>>30)
	}
	n, err := g.packed.Read(p)
	g.credit.Add(-int64(n))
	return n, err
}

// Write receives the unpacker's output. Compression can expand data a little, so each byte pays for two.
func (g *skipGuard) Write(p []byte) (int, error) {
	g.credit.Add(2 * int64(len(p)))
	return len(p), nil
}
