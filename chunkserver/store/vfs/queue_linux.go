package vfs

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// A driveQueue follows the requests that a store has in flight on its drive. It decides whether the next
// one may be submitted with a raw system call.
//
// An ordinary system call wakes the runtime's monitor thread, which costs about a tenth of a small read or
// write. A raw call avoids that, but the garbage collector cannot stop the world until it returns. So if
// a raw call waits for a drive that hangs, the whole process soon stops, with its other drives and its gateway.
//
// Neither RWF_NOWAIT nor io_uring prevents these two waits:
//
//   - The block layer waits for a free place in the drive's queue. So a raw call needs room; see enter.
//   - A write updates the file's timestamp, for which ext4 may wait until its own journal is written. So a raw
//     write also needs a drive that has just responded; see responds. Reads update no timestamp (O_NOATIME).
//
// A raw call can still block if requests that the store does not see fill the queue, if the file system must read
// an extent tree, or if ext4 is writing its journal at the moment when the drive begins to hang.
type driveQueue struct {
	limit    int64
	requests atomic.Int64
	alive    atomic.Int64 // when the latest completed write was submitted, as queueClock gives it

	alwaysWaits atomic.Bool // the file system does not support RWF_NOWAIT
}

const (
	// sataQueue is the length of the kernel's queue for a SATA drive, which is the shortest common one.
	sataQueue = 64
	// requestBytes is a size up to which nearly all drives take a transfer as one request.
	requestBytes = 256 << 10
	// maxRawBytes is the largest write that is submitted with a raw system call.
	maxRawBytes = 256 << 10
	// maxSilence is the time for which a response shows that the drive works. It exceeds the
	// flush of a hard disk, and is short beside the five seconds between two writes of ext4's journal.
	maxSilence = 20 * time.Millisecond
)

// newDriveQueue returns a driveQueue for a kernel queue of the given length. It leaves a quarter of that to
// requests that it does not see, such as readahead.
func newDriveQueue(length int) *driveQueue {
	q := &driveQueue{limit: int64(length) * 3 / 4}
	q.alive.Store(int64(-maxSilence))
	return q
}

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

var processStart = time.Now()

// queueClock returns a monotonic time that fits in an atomic variable.
func queueClock() time.Duration { return time.Since(processStart) }

// completed records that the drive has completed a write that was submitted at the given queueClock. The time of
// the completion itself is unknown, because the caller may have been late to notice it.
func (q *driveQueue) completed(submitted time.Duration) {
	if int64(submitted) > q.alive.Load() { // a race loses only a little time
		q.alive.Store(int64(submitted))
	}
}

// responds reports whether the drive has worked within maxSilence.
func (q *driveQueue) responds() bool { return queueClock()-time.Duration(q.alive.Load()) < maxSilence }
