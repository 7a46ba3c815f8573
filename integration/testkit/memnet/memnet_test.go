package memnet

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A dialer can write before the listener accepts, and a blocked read lets virtual time pass.
func TestConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := Listen()
		defer l.Close()
		near, err := Dial(t.Context(), l.Addr().String())
		must(t, err)
		_, err = io.WriteString(near, "hello")
		must(t, err)
		far, err := l.Accept()
		must(t, err)
		if near.RemoteAddr() != l.Addr() || far.RemoteAddr() != near.LocalAddr() {
			t.Errorf("the ends are connected to %v and %v", near.RemoteAddr(), far.RemoteAddr())
		}
		time.AfterFunc(time.Hour, func() { near.Close() })
		if got, err := io.ReadAll(far); string(got) != "hello" || err != nil {
			t.Errorf("read %q, %v", got, err)
		}
	})
}

func TestClosedListener(t *testing.T) {
	l := Listen()
	waiting, err := Dial(t.Context(), l.Addr().String())
	must(t, err)
	must(t, l.Close())
	if _, err := waiting.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("read of a connection that was not accepted: %v", err)
	}
	if _, err := l.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("accept: %v", err)
	}
	if _, err := Dial(t.Context(), l.Addr().String()); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("dial: %v", err)
	}
}

// The timer of a deadline can fire after the deadline was cleared.
func TestReplacedDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := pipe()
		c := &conn{Conn: near}
		near.SetReadDeadline(time.Now()) // as that timer does
		time.AfterFunc(time.Second, func() { far.Write([]byte{1}) })
		if _, err := c.Read(make([]byte, 1)); err != nil {
			t.Errorf("a read without a deadline: %v", err)
		}
		c.SetDeadline(time.Now().Add(time.Second))
		if _, err := c.Read(make([]byte, 1)); !os.IsTimeout(err) {
			t.Errorf("a read with a deadline: %v", err)
		}
	})
}
