package local

import (
	"io"
	"net"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// serve answers every caller of a listener with a word.
func serve(t *testing.T, l net.Listener, word string) {
	done := make(chan struct{})
	t.Cleanup(func() { l.Close(); <-done })
	go func() {
		defer close(done)
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			io.WriteString(conn, word)
			conn.Close()
		}
	}()
}

// reached is who answers at an address.
func reached(t *testing.T, address string) string {
	t.Helper()
	conn, err := Dial(t.Context(), address)
	must(t, err)
	defer conn.Close()
	word, err := io.ReadAll(conn)
	must(t, err)
	return string(word)
}

func TestTheSocketComesFirst(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	address := l.Addr().String()
	serve(t, l, "tcp")
	if got := reached(t, address); got != "tcp" {
		t.Errorf("%s answers where there is no socket", got)
	}
	near, err := Listen(address)
	must(t, err)
	serve(t, near, "socket")
	if got := reached(t, address); got != "socket" {
		t.Errorf("%s answers where there is a socket", got)
	}
	near.Close()
	if got := reached(t, address); got != "tcp" {
		t.Errorf("%s answers when the socket is closed", got)
	}
}

// Dial does not trust a socket that another user has bound.
func TestStrangersAreNotBelieved(t *testing.T) {
	testneed.Root(t) // to listen as another user
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	address := l.Addr().String()
	serve(t, l, "tcp")
	serve(t, listenAs(t, 65534, address), "stranger")
	if got := reached(t, address); got != "tcp" {
		t.Errorf("%s is believed", got)
	}
}

// listenAs is Listen by a process of some user, as others see it.
func listenAs(t *testing.T, uid uintptr, address string) net.Listener {
	var l net.Listener
	listening := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread changes its user, so it must exit with the goroutine
		if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, uid, uid, uid); errno != 0 {
			listening <- errno
			return
		}
		var err error
		l, err = Listen(address)
		listening <- err
	}()
	must(t, <-listening)
	return l
}
