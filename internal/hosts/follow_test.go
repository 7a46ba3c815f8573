package hosts

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"
)

func TestListenerFollowsItsName(t *testing.T) {
	reply := new(atomic.Value)
	reply.Store("127.0.0.2")
	defer start(filepath.Join(t.TempDir(), "hosts"), reply)()
	l, err := Listen("n1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if _, ok := l.(Listener); !ok {
		t.Error("a server could not empty the queue of this listener")
	}
	_, port, _ := net.SplitHostPort(l.Addr().String())
	accepted := make(chan error)
	accept := func() {
		conn, err := l.Accept()
		if err == nil {
			conn.Close()
		}
		accepted <- err
	}
	table := current.Load()
	resolve := func(dns string) {
		reply.Store(dns)
		table.mu.Lock()
		table.start("n1", table.entry("n1"))
		pending := table.entry("n1").pending
		table.mu.Unlock()
		<-pending
	}
	for _, step := range []struct{ dns, want string }{
		{"127.0.0.3", "127.0.0.3"},
		{"refuse", "127.0.0.3"},
		{"127.0.0.4 127.0.0.3", "127.0.0.3"},
		{"192.0.2.77", "127.0.0.3"}, // this machine lacks that address
		{"127.0.0.2", "127.0.0.2"},
	} {
		go accept() // it must survive the move
		resolve(step.dns)
		conn, err := net.Dial("tcp", net.JoinHostPort(step.want, port))
		if err != nil {
			t.Fatalf("after the reply %s: %v", step.dns, err)
		}
		conn.Close()
		if err := <-accepted; err != nil {
			t.Fatalf("after the reply %s: %v", step.dns, err)
		}
	}

	l.(Listener).SetDeadline(time.Unix(1, 0))
	resolve("127.0.0.3")
	if _, err := l.Accept(); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the move has dropped the deadline: %v", err)
	}
	l.Close()
	resolve("127.0.0.4")
	if _, err := l.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("a closed listener has moved: %v", err)
	}
}
