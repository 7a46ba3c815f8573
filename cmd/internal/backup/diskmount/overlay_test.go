package diskmount

import (
	"bytes"
	"context"
	"math/rand/v2"
	"testing"

	"github.com/localsnap/localsnap/cmd/internal/backup/nbdserve"
)

// memory is a disk that can only be read.
type memory struct {
	nbdserve.Disk
	data []byte
}

func (m memory) ReadAt(_ context.Context, p []byte, off int64) error {
	copy(p, m.data[off:])
	return nil
}

// Random unaligned writes and reads agree with a byte slice.
func TestOverlay(t *testing.T) {
	source := rand.NewChaCha8([32]byte{1})
	random, want := rand.New(source), make([]byte, 200*blockSize)
	source.Read(want)
	o, err := newOverlay(memory{data: bytes.Clone(want)})
	if err != nil {
		t.Fatal(err)
	}
	defer o.file.Close()
	for step := range 500 {
		p := make([]byte, 1+random.IntN(3*blockSize))
		off := random.IntN(len(want) - len(p))
		if step%4 == 0 {
			source.Read(p)
			copy(want[off:], p)
			err = o.WriteAt(t.Context(), p, int64(off))
		} else {
			err = o.ReadAt(t.Context(), p, int64(off))
		}
		if err != nil || !bytes.Equal(p, want[off:][:len(p)]) {
			t.Fatalf("step %d: %d bytes at %d differ (error: %v)", step, len(p), off, err)
		}
	}
}
