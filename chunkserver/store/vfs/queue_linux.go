package vfs

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// A driveQueue counts the requests that a store has in flight on its drive. The block layer makes a read wait for a free
// place in the drive's queue, also with RWF_NOWAIT or io_uring. So a goroutine that has work for other drives starts a
// read only if the queue has room. It can still wait if requests that the store does not see fill the queue, or if
// the file system must read an extent tree.
//
// No system call that reads or writes a file may be raw, although that would save about a tenth of a small request. The
// garbage collector cannot stop the world until a raw call returns, so one that waits soon stops the whole process.
// RWF_NOWAIT does not prevent that: a read still starts readahead, and a write waits for a frozen file system.
type driveQueue struct {
	limit    int64
	requests atomic.Int64
}

const (
	// sataQueue is the length of the kernel's queue for a SATA drive, which is the shortest common one.
	sataQueue = 64
	// requestBytes is a size up to which nearly all drives take a transfer as one request.
	requestBytes = 256 << 10
)

// newDriveQueue returns a driveQueue for a kernel queue of the given length. It leaves a quarter of that to
// requests that it does not see, such as readahead.
func newDriveQueue(length int) *driveQueue { return &driveQueue{limit: int64(length) * 3 / 4} }

// queueLength returns the length of the kernel's queue for the drive that holds a file. It returns sataQueue if
// the device has no queue of its own, as with LVM, RAID and btrfs.
func queueLength(file *os.File) int {
	var st unix.Stat_t
	if unix.Fstat(int(file.Fd()), &st) != nil {
		return sataQueue
	}
	device := fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(st.Dev), unix.Minor(st.Dev))
	if _, err := os.Stat(device + "/partition"); err == nil {
		device += "/.."
	}
	if _, err := os.Stat(device + "/mq"); err != nil {
		return sataQueue
	}
	text, err := os.ReadFile(device + "/queue/nr_requests")
	if err != nil {
		return sataQueue
	}
	length, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return sataQueue
	}
	return length
}

// otherDrives is the queue of all files that do not come from Dir or Pin.
var otherDrives = newDriveQueue(sataQueue)

func queueOf(file File) *driveQueue {
	if own, ok := WithoutReserve(file).(osFile); ok {
		return own.queue
	}
	return otherDrives
}

// requestsFor estimates the requests that a transfer takes.
func requestsFor(bytes int) int64 { return int64(1 + bytes/requestBytes) }

// enter counts n more requests until the caller calls leave. It reports whether the drive's queue has room for them.
func (q *driveQueue) enter(n int64) (hasRoom bool) { return q.requests.Add(n) <= q.limit }

func (q *driveQueue) leave(n int64) { q.requests.Add(-n) }

// hasRoom reports whether the drive's queue has room for one more request.
func (q *driveQueue) hasRoom() bool { return q.requests.Load() < q.limit }
