package listener

import (
	"errors"
	"net"
	"os"
	"testing"
	"time"
)

func listen(t *testing.T, limit int) *Listener {
	t.Helper()
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := Limit(tcp, limit)
	t.Cleanup(func() { l.Close() })
	return l
}

func dial(t *testing.T, l *Listener) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

func accept(t *testing.T, l *Listener) *Conn {
	conn, err := l.Accept()
	if err != nil {
		t.Error(err)
		return nil
	}
	t.Cleanup(func() { conn.Close() })
	return Below(conn)
}

// receives reports whether a client receives a byte, rather than the end of its connection.
func receives(t *testing.T, client net.Conn) bool {
	t.Helper()
	if err := client.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	_, err := client.Read(make([]byte, 1))
	if errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatal("the connection is still open")
	}
	return err == nil
}

func TestResetEndsAllButStreams(t *testing.T) {
	t.Parallel()
	l := listen(t, 2)
	plainClient := dial(t, l)
	plain := accept(t, l)
	streamClient := dial(t, l)
	stream := accept(t, l)
	defer stream.Stream()()
	queued := []net.Conn{dial(t, l), dial(t, l)}

	l.Reset()
	for _, client := range append(queued, plainClient) {
		if receives(t, client) {
			t.Error("a connection has survived")
		}
	}
	if _, err := stream.Write([]byte{1}); err != nil || !receives(t, streamClient) {
		t.Errorf("the stream has ended: %v", err)
	}
	if !plain.Stale() || !stream.Stale() {
		t.Error("an old connection is not stale")
	}

	client := dial(t, l)
	if fresh := accept(t, l); fresh.Stale() || fresh.RemoteAddr().String() != client.LocalAddr().String() {
		t.Error("the next connection is stale, or is not the new one")
	}
}

// A connection must not slip through while Accept is taking it from the queue.
func TestResetWhileAccepting(t *testing.T) {
	t.Parallel()
	l := listen(t, 1000)
	accepted := make(chan *Conn)
	go func() {
		defer close(accepted)
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			accepted <- Below(conn)
		}
	}()

	for range 200 {
		dial(t, l)
		l.Reset()

		fresh := dial(t, l)
		for conn := range accepted {
			isFresh := conn.RemoteAddr().String() == fresh.LocalAddr().String()
			if conn.Stale() == isFresh {
				t.Fatalf("a connection is fresh: %t, and stale: %t", isFresh, conn.Stale())
			}
			conn.Close()
			if isFresh {
				break
			}
		}
	}
}
