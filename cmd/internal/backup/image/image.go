// Package image copies disk images between files and volumes. It reads and writes raw images itself,
// and runs qemu-img for the other formats. Zero blocks are never written, so copies are sparse.
//
// An import also unpacks compressed files and tar archives, such as OVA (unpack.go). It refuses input
// that is no disk, or only a part of one (admit.go).
//
// An image is untrusted input. Its header can name other files, which qemu-img would read on its
// behalf, so [Open] rejects such an image unless the caller allows it.
package image

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"path/filepath"
	"strings"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
)

// Format is an image format, by its usual extension.
type Format string

// The supported formats.
const (
	Raw   Format = "raw"
	Qcow2 Format = "qcow2"
	VMDK  Format = "vmdk"
	VHD   Format = "vhd"
	VHDX  Format = "vhdx"
)

// UnmarshalText accepts the name of a supported format.
func (f *Format) UnmarshalText(text []byte) error {
	switch *f = Format(text); *f {
	case Raw, Qcow2, VMDK, VHD, VHDX:
		return nil
	}
	return fmt.Errorf("unsupported image format %q: use raw, qcow2, vmdk, vhd or vhdx", text)
}

// driver returns the format's name in qemu-img.
func (f Format) driver() string {
	if f == VHD {
		return "vpc"
	}
	return string(f)
}

// FormatOf returns the format that a file's extension names, or Raw.
func FormatOf(name string) (f Format) {
	if f.UnmarshalText([]byte(strings.ToLower(strings.TrimPrefix(filepath.Ext(name), ".")))) != nil {
		return Raw
	}
	return f
}

// CheckOutputName fails if a file's extension claims a format that an export does not write.
func CheckOutputName(name string) error {
	if ext := extension(name); isContainer(ext) {
		return fmt.Errorf("cannot write the format that %s names: use .raw, .qcow2, .vmdk, .vhd or .vhdx, or pipe a raw image from - into the program for %[1]s", ext)
	}
	return nil
}

// Progress counts the bytes of a copy. It may be read while the copy runs.
type Progress struct{ total, done atomic.Int64 }

// Get returns the bytes to copy, or 0 if that is not known, and the bytes copied.
func (p *Progress) Get() (total, done uint64) {
	total, done = uint64(p.total.Load()), uint64(p.done.Load())
	if total > 0 {
		done = min(done, total)
	}
	return total, done
}

const blockSize = 4096

// writeFunc stores p at off.
type writeFunc = func(ctx context.Context, p []byte, off int64) error

var zeros [chunkSize]byte

// writeSparse writes the blocks of p that are not zeros. All writes have ended when it returns.
func writeSparse(ctx context.Context, write writeFunc, p []byte, off int64) error {
	writes, inner := errgroup.WithContext(ctx)
	writes.SetLimit(writesPerChunk)
	for start, end := range dataRuns(p, off) {
		writes.Go(func() error {
			if err := inner.Err(); err != nil {
				return err
			}
			return write(inner, p[start:end], off+int64(start))
		})
	}
	return writes.Wait()
}

// dataRuns iterates over the start and end of each run of blocks that are not zeros. p begins at the offset off of its disk.
func dataRuns(p []byte, off int64) iter.Seq2[int, int] {
	return func(yield func(start, end int) bool) {
		start := 0 // of the pending run
		for i := 0; i < len(p); {
			n := min(len(p)-i, blockSize-int((off+int64(i))%blockSize))
			if bytes.Equal(p[i:i+n], zeros[:n]) {
				if start < i && !yield(start, i) {
					return
				}
				start = i + n
			}
			i += n
		}
		if start < len(p) {
			yield(start, len(p))
		}
	}
}
