package files

import (
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// stalled is a file whose writes block until released.
type stalled struct {
	vfs.File
	begun  atomic.Int32
	goesOn chan struct{}
}

func (s *stalled) WriteThrough([]byte, int64) error {
	s.begun.Add(1)
	<-s.goesOn
	return nil
}

func TestLaneBoundsBytes(t *testing.T) {
	t.Parallel()
	for size, want := range map[int]int32{chunk.MaxOp: 2, chunk.PartSize: 8, chunk.BlockSize: 8} {
		synctest.Test(t, func(t *testing.T) {
			l, file, data := newLane(), &stalled{goesOn: make(chan struct{})}, make([]byte, size)
			for range laneWrites {
				l.files <- file
			}
			for range 20 {
				go l.write(0, data)
			}
			synctest.Wait()
			atOnce := file.begun.Load()
			close(file.goesOn)
			synctest.Wait()
			if atOnce != want || file.begun.Load() != 20 {
				t.Errorf("writes of %d bytes: %d at a time, want %d; %d of 20 in the end", size, atOnce, want, file.begun.Load())
			}
		})
	}
}
