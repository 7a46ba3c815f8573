package gateway

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// connectFrom returns the client's and the gateway's end of a connection from a loopback address.
func connectFrom(t *testing.T, source string) (client *net.TCPConn, served net.Conn) {
	t.Helper()
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	if client, err = net.DialTCP("tcp", &net.TCPAddr{IP: net.ParseIP(source)}, l.Addr().(*net.TCPAddr)); err != nil {
		t.Fatal(err)
	}
	if served, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close(); served.Close() })
	return client, served
}

func openFrom(t *testing.T, g *Gateway, source, export string) (nbd.Device, error) {
	t.Helper()
	_, served := connectFrom(t, source)
	return g.ExportsOf(served).Open(t.Context(), export)
}

func mustOpenFrom(t *testing.T, g *Gateway, source, export string) nbd.Device {
	t.Helper()
	d, err := openFrom(t, g, source, export)
	if err != nil {
		t.Fatalf("%s opens %s: %v", source, export, err)
	}
	return d
}

func TestOneMachineWrites(t *testing.T) {
	t.Parallel()
	g := newGateway(newFakeVolumes(), time.Minute)
	first, second := mustOpenFrom(t, g, "127.0.0.2", "/a"), mustOpenFrom(t, g, "127.0.0.2", "a")

	first.Close(true)
	if _, err := openFrom(t, g, "127.0.0.3", "/a"); !errors.Is(err, nbd.ErrBusy) || !strings.Contains(err.Error(), "127.0.0.2") {
		t.Fatalf("a second machine: got %v, want a refusal that names the first", err)
	}

	for _, readOnly := range []string{"/a@s", "/frozen"} {
		defer mustOpenFrom(t, g, "127.0.0.2", readOnly).Close(true)
		defer mustOpenFrom(t, g, "127.0.0.3", readOnly).Close(true)
	}

	go second.Close(true) // the next machine may arrive before the gateway has noticed this
	mustOpenFrom(t, g, "127.0.0.3", "/a").Close(true)
}

func TestSocketAndPortOfOneMachine(t *testing.T) {
	t.Parallel()
	g := newGateway(newFakeVolumes(), time.Minute)
	near, other := net.Pipe()
	defer other.Close()
	d, err := g.ExportsOf(near).Open(t.Context(), "/a")
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close(true)

	mustOpenFrom(t, g, "127.0.0.1", "/a").Close(true)
	if _, err := openFrom(t, g, "127.0.0.2", "/a"); !errors.Is(err, nbd.ErrBusy) {
		t.Errorf("another machine: got %v, want ErrBusy", err)
	}
}

// unplug makes the kernel drop all packets for a socket, as if its machine had lost its power.
func unplug(t *testing.T, socket *net.TCPConn) {
	t.Helper()
	raw, err := socket.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}

	dropAll := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	failed := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &dropAll)
	})
	if errors.Is(err, unix.EPERM) {
		testneed.Missing(t, "CAP_NET_ADMIN") // newer kernels require it for a filter on a TCP socket
	}
	if err := errors.Join(failed, err, socket.SetKeepAlive(false)); err != nil {
		t.Fatal(err)
	}
}

// A dead machine loses its volume, and must not get it back with stale caches once another has written.
func TestDeadMachineFreesItsVolume(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for state, reply := range map[string]string{"idle": "", "with a reply in flight": "data"} {
		t.Run(state, func(t *testing.T) {
			t.Parallel()
			g := newGateway(newFakeVolumes(), time.Minute)
			g.deadAfter = probePeriod
			client, served := connectFrom(t, "127.0.0.2")
			d, err := g.ExportsOf(served).Open(t.Context(), "/a")
			if err != nil {
				t.Fatal(err)
			}

			unplug(t, client)
			served.SetDeadline(time.Now().Add(defaultDeadAfter))
			io.WriteString(served, reply)
			_, err = served.Read(make([]byte, 1))
			d.Close(false) // as the NBD server does
			if !errors.Is(err, net.ErrClosed) {
				t.Fatalf("the connection ends with %v, want the gateway to close it", err)
			}

			mustOpenFrom(t, g, "127.0.0.3", "/a").Close(true)
			if _, err := openFrom(t, g, "127.0.0.2", "/a"); !errors.Is(err, wire.ErrChanged) {
				t.Errorf("the first machine returns: got %v, want ErrChanged", err)
			}
		})
	}
}

// The machine of a paused client still answers, although the client's receive buffer is full.
func TestPausedClientIsNotDead(t *testing.T) {
	t.Parallel()
	g := newGateway(newFakeVolumes(), time.Minute)
	g.deadAfter = time.Millisecond
	_, served := connectFrom(t, "127.0.0.2")
	ctx, cancel := context.WithTimeout(t.Context(), 3*probePeriod)
	defer cancel()

	go served.Write(make([]byte, 32<<20)) // until the connection is closed
	if err := g.awaitDeath(ctx, served.(*net.TCPConn)); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("the watch ends with %v, want it to continue", err)
	}
}
