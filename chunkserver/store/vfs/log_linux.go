package vfs

import (
	"os"
	"sync/atomic"
)

// asyncLog is a Log that writes with Linux AIO and waits in the network poller. A goroutine in a
// blocking write would hold its processor until the runtime notices, which takes about as long as
// the write. Several stores in one process would then write one after another.
type asyncLog struct {
	file   *os.File
	queue  *driveQueue
	writes *asyncWrites

	requests atomic.Int64 // the number of drive requests that the write in flight has added to queue
}

func (l *asyncLog) Begin(off int64, p []byte) error {
	requests := requestsFor(len(p))
	l.queue.enter(requests)
	l.requests.Store(requests)
	return l.failed(l.writes.begin(l.file.Fd(), off, p, 0))
}

func (l *asyncLog) Await() (ended bool, err error) {
	ended, err = l.writes.await()
	if ended && err == nil {
		l.queue.leave(l.requests.Swap(0))
	}
	return ended, l.failed(err)
}

// failed ends the write after an error, and adds the file's name to the error. It returns nil for nil.
func (l *asyncLog) failed(err error) error {
	if err == nil {
		return nil
	}
	l.queue.leave(l.requests.Swap(0))
	return &os.PathError{Op: "write", Path: l.file.Name(), Err: err}
}

func (l *asyncLog) Rouse() { l.writes.rouse() }

func (l *asyncLog) Close() error {
	l.writes.giveBack()
	return l.file.Close()
}

// blockingLog is the fallback Log. It writes to an O_DSYNC file in Await.
type blockingLog struct {
	File
	begun  chan queuedWrite
	roused chan struct{}
}

type queuedWrite struct {
	off  int64
	data []byte
}

func newBlockingLog(f File) *blockingLog {
	return &blockingLog{f, make(chan queuedWrite, 1), make(chan struct{}, 1)}
}

// Begin only queues the write.
func (l *blockingLog) Begin(off int64, p []byte) error {
	l.begun <- queuedWrite{off, p}
	return nil
}

// Await performs the queued write.
func (l *blockingLog) Await() (ended bool, err error) {
	select {
	case p := <-l.begun:
		return true, l.WriteAt(p.data, p.off)
	case <-l.roused:
		return false, nil
	}
}

func (l *blockingLog) Rouse() {
	select {
	case l.roused <- struct{}{}:
	default:
	}
}
