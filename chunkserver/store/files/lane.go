package files

import (
	"context"
	"errors"

	"golang.org/x/sync/semaphore"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

const (
	// laneBytes bounds what is being written in a lane: one large write that the disk works on, and
	// the next. More would share the disk and end together, and the records that answer them would
	// wait behind all of it.
	laneBytes = 2 * chunk.MaxOp
	// laneWrites is how many writes of one part that is.
	laneWrites = laneBytes / chunk.PartSize
)

// A lane is the way by which the file of slots is written: past the cache, from which the kernel drops
// what was there. Writes begin in the order in which they come.
type lane struct {
	files chan vfs.File // each takes one write at a time
	bytes *semaphore.Weighted
}

func newLane() lane { return lane{make(chan vfs.File, laneWrites), semaphore.NewWeighted(laneBytes)} }

// write returns when data, which is blocks, is durable.
func (l lane) write(off int64, data []byte) error {
	n := int64(min(len(data), laneBytes))
	if err := l.bytes.Acquire(context.Background(), n); err != nil {
		return err
	}
	defer l.bytes.Release(n)
	if !vfs.IsWhole(data) { // seldom: what comes from a connection lies as the disk takes it
		whole := buffer.Share(len(data))
		defer whole.Unpin()
		copy(whole.Bytes, data)
		data = whole.Bytes
	}
	file := <-l.files
	defer func() { l.files <- file }()
	return file.WriteThrough(data, off)
}

// close closes the files. No write may be in progress.
func (l lane) close() (err error) {
	for range len(l.files) {
		err = errors.Join(err, (<-l.files).Close())
	}
	return err
}
