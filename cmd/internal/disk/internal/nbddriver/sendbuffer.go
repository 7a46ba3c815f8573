package nbddriver

import (
	"errors"
	"fmt"
	"math"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// This file works around a bug in the nbd driver of Linux 6.14 and later.
//
// The driver often sends a request in the context of the program that submitted it. If the socket's buffer
// is full, the program waits, and a signal or a completion of io_uring can interrupt it. The driver then sends
// the rest in nbd_pending_cmd_work. If the connection breaks at that point, that function fails the request
// instead of requeuing it. A lock that it holds keeps out a new connection until then.
//
// Only a send that waits can be interrupted. So each socket gets a buffer that holds all requests in flight.
// The buffer takes memory only for the writes that the gateway has not read yet. The kernel allocates that
// memory without reclaiming any, so the limits of the device's queue bound it.

const (
	// sendBuffer is the largest size that the kernel accepts, and doubles. The driver's requests need less, even
	// if they consist of 512-byte segments, each of which takes 1,280 bytes in the buffer of a Unix socket.
	sendBuffer = math.MaxInt32 / 2

	// The requests in flight on one disk may take 1/memoryShare of the machine's memory.
	memoryShare = 32
	// maxQueueDepth is the number of requests that the driver can have in flight.
	maxQueueDepth = 128
	// minQueueDepth keeps some requests in parallel. A machine with little memory gets a smaller request size instead.
	minQueueDepth = 6
	// minRequestKiB is the driver's own request size.
	minRequestKiB = 128
)

// errSmallBuffer means that the process may not enlarge send buffers.
var errSmallBuffer = errors.New("this process lacks CAP_NET_ADMIN, so a restart of the gateway can fail a write")

// needsSendBuffer reports whether the running kernel has the bug.
func needsSendBuffer() bool {
	var name unix.Utsname
	return unix.Uname(&name) != nil || failsInterruptedSends(unix.ByteSliceToString(name.Release[:]))
}

// failsInterruptedSends reports whether a kernel release has the bug. It assumes so if it cannot tell.
func failsInterruptedSends(release string) bool {
	var major, minor int
	_, err := fmt.Sscanf(release, "%d.%d", &major, &minor)
	return err != nil || major > 6 || major == 6 && minor >= 14
}

// enlargeSendBuffer makes a socket accept all requests in flight without waiting, or returns errSmallBuffer.
func enlargeSendBuffer(fd int) error {
	err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, sendBuffer)
	if errors.Is(err, unix.EPERM) {
		return errSmallBuffer
	}
	if err != nil {
		return os.NewSyscallError("setsockopt SO_SNDBUFFORCE", err)
	}
	// The sysctl net.ipv4.tcp_notsent_lowat would make a sender wait although the buffer has room.
	err = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, math.MaxInt32)
	if errors.Is(err, unix.EOPNOTSUPP) { // a Unix socket
		return nil
	}
	return os.NewSyscallError("setsockopt TCP_NOTSENT_LOWAT", err)
}

// CheckSendBuffer returns an error if the kernel has the bug, and this process cannot work around it.
func CheckSendBuffer() error {
	if !needsSendBuffer() {
		return nil
	}
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}
	defer unix.Close(fd)
	return enlargeSendBuffer(fd)
}

// queueLimits bound the bytes in flight on a device.
type queueLimits struct {
	depth      uint64 // requests
	requestKiB uint64
}

// queueLimitsFor returns the limits for a machine with that many bytes of memory.
func queueLimitsFor(memory uint64) queueLimits {
	budgetKiB := memory / memoryShare >> 10
	requestKiB := uint64(maxRequestKiB)
	for requestKiB > minRequestKiB && budgetKiB/requestKiB < minQueueDepth {
		requestKiB /= 2
	}
	return queueLimits{min(max(budgetKiB/requestKiB, minQueueDepth), maxQueueDepth), requestKiB}
}

// limitQueue bounds the memory of a device's send buffer. If it has to lower a limit of the queue, it
// waits for the requests in flight. A change of the scheduler resets the depth.
func limitQueue(index int) error {
	if !needsSendBuffer() {
		return nil
	}
	var machine unix.Sysinfo_t
	if err := unix.Sysinfo(&machine); err != nil {
		return os.NewSyscallError("sysinfo", err)
	}
	limits := queueLimitsFor(uint64(machine.Totalram) * uint64(machine.Unit))
	err := lowerSysfs(index, "queue/max_sectors_kb", limits.requestKiB)
	if err != nil || limits.depth == maxQueueDepth { // a scheduler may then hold more requests than the driver takes
		return err
	}
	return lowerSysfs(index, "queue/nr_requests", limits.depth)
}

// lowerSysfs sets a number of a device to limit, if it is larger.
func lowerSysfs(index int, file string, limit uint64) error {
	current, err := readSysfsNumber(index, file)
	if err != nil || current <= limit {
		return err
	}
	return writeSysfs(index, file, strconv.FormatUint(limit, 10))
}
