package journal

import (
	"sync"
	"testing"
	"testing/synctest"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
	"github.com/localsnap/localsnap/chunkserver/store/vfs/vfstest"
)

// busyFS has logs whose Begin waits for a token.
type busyFS struct {
	vfs.FS
	tokens chan struct{}
}

type busyLog struct {
	vfs.Log
	tokens chan struct{}
}

func (fs busyFS) OpenLog(name string) (vfs.Log, error) {
	log, err := fs.FS.OpenLog(name)
	return busyLog{log, fs.tokens}, err
}

func (l busyLog) Begin(off int64, p []byte) error {
	<-l.tokens
	return l.Log.Begin(off, p)
}

// The appender does not wait for the drive, and its write does not wait until the previous batch is applied.
func TestAppenderDoesNotWaitForTheDrive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // which fails if all goroutines wait
		const length = 256 << 10
		fs, store := busyFS{vfstest.NewDisk(), make(chan struct{}, 1)}, uuid.New()
		begin, err := Create(fs, store, length)
		must(t, err)
		j := New(fs, store, Options{SegmentBytes: length, QueueBytes: length, Ahead: fs})
		_, err = j.Replay(Start{First: begin.Segment, Saved: begin}, func(*Record, bool) error { return nil })
		must(t, err)
		fs.tokens <- struct{}{}
		must(t, j.Resume(make(map[chunk.CopysetID]chunk.LSN)))
		var run sync.WaitGroup
		apply := make(chan error)
		run.Go(func() {
			j.Run(Duties{
				Ready:    func(bool) error { return nil },
				Execute:  func(*Record) error { return <-apply },
				Executed: func() {},
				Fail:     func(err error) { t.Error(err) },
			})
		})
		synctest.Wait()

		done := make(chan error, 2)
		for epoch := range chunk.Epoch(2) {
			must(t, j.Promise(t.Context(), 1, epoch+1, func(err error) { done <- err }))
			fs.tokens <- struct{}{}
			synctest.Wait()
			if len(fs.tokens) > 0 {
				t.Errorf("write %d has not begun", epoch+1)
			}
		}
		close(apply)
		must(t, <-done)
		must(t, <-done)

		j.Refuse(chunk.ErrStopped)
		run.Wait()
		must(t, j.Close())
	})
}
