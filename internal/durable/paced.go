package durable

import (
	"errors"
	"io"
	"os"
)

const (
	// pieceSize is the amount of data that a paced writer writes between two flushes. A hard disk writes it in about 25 ms.
	pieceSize = 4 << 20
	// shrinkStep is the amount of space that Shrink frees between two flushes.
	shrinkStep = 32 << 20
)

// A File can be written and flushed, like an [os.File].
type File interface {
	io.Writer
	Sync() error
}

// Paced returns a writer for a large file, which flushes f after each 4 MiB. The caller must flush the rest.
//
// One flush at the end would queue the whole file at the disk. The flushes of the Raft log and of a drive's journal
// would wait behind it, and with them the clients' requests. With a paced writer, they wait for only one piece.
func Paced(f File) io.Writer { return &paced{file: f} }

type paced struct {
	file     File
	unsynced int // bytes since the last flush
}

func (w *paced) Write(p []byte) (written int, err error) {
	for written < len(p) && err == nil {
		var n int
		n, err = w.writePiece(p[written:])
		written += n
	}
	return written, err
}

// writePiece writes as much of p as the current piece has room for, and flushes a full piece.
func (w *paced) writePiece(p []byte) (int, error) {
	n, err := w.file.Write(p[:min(len(p), pieceSize-w.unsynced)])
	w.unsynced += n
	if err != nil || w.unsynced < pieceSize {
		return n, err
	}

	w.unsynced = 0
	return n, w.file.Sync()
}

// Shrink frees the space of a large file step by step, before the caller deletes that file. Less than one step remains.
//
// A file system that discards freed blocks would otherwise discard the whole file at once, and the flushes of other
// files would wait for that.
func Shrink(f *os.File) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}

	for size := info.Size() - shrinkStep; size >= 0; size -= shrinkStep {
		if err := errors.Join(f.Truncate(size), f.Sync()); err != nil {
			return err
		}
	}
	return nil
}
