package main

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/localsnap/localsnap/chunkserver/disk"
)

// A disk that is attached while the watcher is exiting keeps it running.
func TestWatchedWhileAttached(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		attached := make([]disk.Disk, 1)
		time.AfterFunc(time.Hour, func() { attached = nil })
		watches := 0
		err := whileAttached(t.Context(), func() ([]disk.Disk, error) { return attached, nil }, func(ctx context.Context) error {
			watches++
			<-ctx.Done()
			if watches == 1 {
				attached = make([]disk.Disk, 1)
				time.AfterFunc(time.Hour, func() { attached = nil })
			}
			return nil
		})
		if err != nil || watches != 2 {
			t.Errorf("disks were watched %d times, %v", watches, err)
		}
	})
}
