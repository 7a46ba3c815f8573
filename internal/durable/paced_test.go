package durable

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
)

// A recordedFile notes its length at each flush.
type recordedFile struct {
	bytes.Buffer
	flushedAt         []int
	writeErr, syncErr error
}

func (f *recordedFile) Write(p []byte) (int, error) {
	if f.writeErr != nil {
		return 0, f.writeErr
	}
	return f.Buffer.Write(p)
}

func (f *recordedFile) Sync() error {
	f.flushedAt = append(f.flushedAt, f.Len())
	return f.syncErr
}

func TestPacedFlushesEachPiece(t *testing.T) {
	content := make([]byte, 3*pieceSize+5)
	rand.NewChaCha8([32]byte{}).Read(content)

	for _, writeSize := range []int{4096, 100_003, pieceSize, pieceSize + 1, len(content)} {
		var f recordedFile
		w := Paced(&f)
		for p := range slices.Chunk(content, writeSize) {
			if n, err := w.Write(p); n != len(p) || err != nil {
				t.Fatalf("a write of %d bytes returned %d, %v", len(p), n, err)
			}
		}

		if want := []int{pieceSize, 2 * pieceSize, 3 * pieceSize}; !slices.Equal(f.flushedAt, want) {
			t.Errorf("writes of %d bytes: flushed at %v, want %v", writeSize, f.flushedAt, want)
		}
		if !bytes.Equal(f.Bytes(), content) {
			t.Errorf("writes of %d bytes: the file has other content", writeSize)
		}
	}
}

// The kernel reports a failed writeback only once, so the caller's last flush would succeed.
func TestPacedReturnsTheErrorOfAFlush(t *testing.T) {
	n, err := Paced(&recordedFile{syncErr: syscall.EIO}).Write(make([]byte, 2*pieceSize))
	if n != pieceSize || !errors.Is(err, syscall.EIO) {
		t.Errorf("Write returned %d, %v, want %d and EIO", n, err, pieceSize)
	}
}

func TestPacedReturnsTheErrorOfAWrite(t *testing.T) {
	n, err := Paced(&recordedFile{writeErr: syscall.ENOSPC}).Write(make([]byte, 2*pieceSize))
	if n != 0 || !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("Write returned %d, %v, want 0 and ENOSPC", n, err)
	}
}
