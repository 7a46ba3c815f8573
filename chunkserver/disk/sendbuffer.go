package disk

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
// memory without reclaiming any, so the depth of the device's queue bounds it.

const (
	// sendBuffer is the largest size that the kernel accepts, and doubles. The driver's requests need less, even
	// if they consist of 512-byte segments, each of which takes 1,280 bytes in the buffer of a Unix socket.
	sendBuffer = math.MaxInt32 / 2

	// maxQueueDepth is the number of requests that the driver can have in flight.
	maxQueueDepth = 128
	// minQueueDepth keeps small requests fast on a machine with little memory.
	minQueueDepth = 16
	// The requests in flight on one disk may take 1/memoryShare of the machine's memory.
	memoryShare = 32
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

// checkSendBuffer returns an error if the kernel has the bug, and this process cannot work around it.
func checkSendBuffer() error {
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

// queueDepth returns how many requests a disk may have in flight on a machine with that many bytes of memory.
func queueDepth(memory uint64) int {
	return int(min(max(memory/memoryShare/(maxRequestKiB<<10), minQueueDepth), maxQueueDepth))
}

// limitQueue bounds the memory of a device's send buffer. If it has to lower the depth of the queue, it
// waits for the requests in flight. A change of the scheduler resets the depth.
func limitQueue(index int) error {
	if !needsSendBuffer() {
		return nil
	}
	var machine unix.Sysinfo_t
	if err := unix.Sysinfo(&machine); err != nil {
		return os.NewSyscallError("sysinfo", err)
	}
	depth := queueDepth(uint64(machine.Totalram) * uint64(machine.Unit))
	current, err := readSysfsNumber(index, "queue/nr_requests")
	if err != nil || min(current, maxQueueDepth) <= uint64(depth) {
		return err
	}
	return writeSysfs(index, "queue/nr_requests", strconv.Itoa(depth))
}
