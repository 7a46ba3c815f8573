package nbddriver

import (
	"errors"
	"net"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestFailsInterruptedSends(t *testing.T) {
	t.Parallel()
	for release, want := range map[string]bool{
		"5.15.0-91-generic": false, "6.1.0-59-cloud-amd64": false, "6.8.12-4-pve": false, "6.13.12": false,
		"6.14.8-2-pve": true, "6.14-rc1": true, "7.3.8+deb13-cloud-amd64": true, "10.0": true, "unknown": true,
	} {
		if got := failsInterruptedSends(release); got != want {
			t.Errorf("%s: %v, want %v", release, got, want)
		}
	}
}

func TestQueueLimits(t *testing.T) {
	t.Parallel()
	for mib, want := range map[uint64]queueLimits{
		16: {6, 128}, 458: {7, 2048}, 961: {7, 4096}, 1950: {15, 4096}, 8 << 10: {64, 4096}, 16 << 10: {128, 4096}, 1 << 20: {128, 4096},
	} {
		if got := queueLimitsFor(mib << 20); got != want {
			t.Errorf("%d MiB of memory: %+v, want %+v", mib, got, want)
		}
	}
}

// The peer reads nothing, like a gateway that is stalled.
func TestSendBufferHoldsFullQueue(t *testing.T) {
	t.Parallel()
	for network, address := range map[string]string{"unix": filepath.Join(t.TempDir(), "socket"), "tcp": "127.0.0.1:0"} {
		t.Run(network, func(t *testing.T) {
			listener, err := net.Listen(network, address)
			if err != nil {
				t.Fatal(err)
			}
			defer listener.Close()
			conn, err := net.Dial(network, listener.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			raw, err := conn.(syscall.Conn).SyscallConn()
			if err != nil {
				t.Fatal(err)
			}
			if err := raw.Control(func(fd uintptr) { fillSendBuffer(t, int(fd)) }); err != nil {
				t.Fatal(err)
			}
		})
	}
}

// fillSendBuffer writes the full queue of a small machine to a non-blocking socket, a page at a time as the driver does.
func fillSendBuffer(t *testing.T, fd int) {
	tier.Full(t)
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, 16<<10) // like the sysctl; fails for a Unix socket
	err := enlargeSendBuffer(fd)
	if errors.Is(err, errSmallBuffer) {
		testneed.Missing(t, "CAP_NET_ADMIN")
	}
	if err != nil {
		t.Fatal(err)
	}
	page := make([]byte, 4096)
	for sent := 0; sent < minQueueDepth*maxRequestKiB<<10; sent += len(page) {
		if n, err := unix.Write(fd, page); n != len(page) {
			t.Fatalf("after %d KiB, the socket takes %d bytes of a page: %v", sent>>10, n, err)
		}
	}
}
