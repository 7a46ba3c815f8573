// Package listener accepts the connections of the API. It limits their number, and can end all of them at once.
package listener

import (
	"container/list"
	"errors"
	"maps"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/hosts"
)

// A Listener limits the number of open connections. At that limit, it closes the one that has been idle the longest.
// If none is idle, further ones wait to be accepted.
type Listener struct {
	net.Listener
	slots     chan struct{} // semaphore of open connections
	closed    chan struct{}
	closeOnce sync.Once

	// accepting is full while a connection may have left the kernel's queue, and is not yet in conns.
	accepting chan struct{}

	mu    sync.Mutex
	conns map[*Conn]bool // the open ones
	idle  list.List      // of those *Conn that wait for a request, with the longest idle one first
}

// Limit returns a listener with at most limit open connections. Only one goroutine may call its Accept.
func Limit(l net.Listener, limit int) *Listener {
	return &Listener{
		Listener: l, slots: make(chan struct{}, limit), closed: make(chan struct{}),
		accepting: make(chan struct{}, 1), conns: make(map[*Conn]bool),
	}
}

// Accept returns a [*Conn].
func (l *Listener) Accept() (net.Conn, error) {
	if err := l.takeSlot(); err != nil {
		return nil, err
	}

	for {
		conn, err := l.acceptOnce()
		if err == nil {
			return conn, nil
		}
		if interrupted := errors.Is(err, os.ErrDeadlineExceeded); !interrupted { // see Reset
			<-l.slots
			return nil, err
		}
	}
}

func (l *Listener) acceptOnce() (*Conn, error) {
	l.accepting <- struct{}{}
	defer func() { <-l.accepting }()
	socket, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}

	conn := &Conn{Conn: socket, of: l}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.conns[conn] = true
	return conn, nil
}

// Close closes the listener, but none of its connections.
func (l *Listener) Close() error {
	l.closeOnce.Do(func() { close(l.closed) })
	return l.Listener.Close()
}

// Reset ensures that the server executes no request that has reached this machine so far. It marks all connections
// as stale, and closes those that carry no stream. On TCP, it also closes the connections that wait to be accepted.
func (l *Listener) Reset() {
	if tcp, ok := l.Listener.(hosts.Listener); ok {
		_ = tcp.SetDeadline(time.Unix(1, 0)) // interrupts Accept; it fails only on a closed listener
		l.accepting <- struct{}{}
		defer func() { <-l.accepting }()
		_ = tcp.SetDeadline(time.Time{})

		emptyQueue(tcp)
	}

	l.mu.Lock()
	conns := slices.Collect(maps.Keys(l.conns))
	l.mu.Unlock()
	for _, conn := range conns {
		conn.stale.Store(true)
		if !conn.streaming.Load() {
			conn.Close()
		}
	}
}

// maxQueue is the longest queue that the kernel keeps for a listener of package net.
const maxQueue = 1 << 16

// emptyQueue closes the connections that wait to be accepted. New ones cannot keep it busy, because the queue is
// first in, first out, and it stops after maxQueue.
func emptyQueue(l syscall.Conn) {
	raw, err := l.SyscallConn()
	if err != nil {
		return // a closed listener has no queue
	}

	_ = raw.Control(func(fd uintptr) {
		for range maxQueue {
			socket, _, err := unix.Accept4(int(fd), unix.SOCK_CLOEXEC)
			if err == unix.EAGAIN {
				return
			}
			if err == nil { // any other error concerns only that connection
				unix.Close(socket)
			}
		}
	})
}

// forget frees the slot of a closed connection, once.
func (l *Listener) forget(conn *Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conns[conn] {
		delete(l.conns, conn)
		l.endIdleLocked(conn)
		<-l.slots
	}
}
