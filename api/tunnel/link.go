package tunnel

import (
	"bytes"
	"context"
	"io"
	"net"
	"sync"
	"time"
)

// closeTimeout bounds the wait to send the last TLS alert to a peer that has stopped reading.
const closeTimeout = 100 * time.Millisecond

// buffers holds output until it is sent. An idle connection has none.
var buffers = sync.Pool{New: func() any { return new(bytes.Buffer) }}

func recycle(b *bytes.Buffer) {
	b.Reset()
	buffers.Put(b)
}

// A link is the connection as the WebSocket library sees it. Its Write only queues the frames, for two reasons.
// The library closes a connection on which a ping or pong has to wait for five seconds.
// And the library's client writes in pieces of 4 KiB, each of which would cost a system call.
type link struct {
	conn       net.Conn
	in         *receiver
	socket     *socket // below the TLS of conn; may be nil
	beforeWait func()  // see conn.BeforeWait; may be nil
	progress   progressCheck

	sending chan struct{} // a semaphore that the caller of flush holds
	sendErr error         // the first failure; guarded by sending
	wake    chan struct{} // asks sendControlFrames for a flush

	mu       sync.Mutex
	queue    *bytes.Buffer // nil if empty
	flushDue bool          // see expectFlush
}

func newLink(conn net.Conn, in io.Reader) *link {
	return &link{
		conn: conn, in: newReceiver(conn, in), socket: socketBelow(conn),
		sending: make(chan struct{}, 1), wake: make(chan struct{}, 1),
	}
}

func (l *link) Read(p []byte) (int, error) {
	if l.beforeWait != nil {
		l.beforeWait()
	}

	n, err := l.in.Read(p)
	if err != nil {
		return n, err
	}
	return n, l.progress.add(n)
}

// Write queues p, and never blocks.
func (l *link) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if !l.flushDue {
		select {
		case l.wake <- struct{}{}:
		default:
		}
	}

	if l.queue == nil {
		l.queue = buffers.Get().(*bytes.Buffer)
	}
	return l.queue.Write(p)
}

// hasRoom reports whether a ping or pong may be queued. That bounds the queue for a peer that has stopped reading.
func (l *link) hasRoom() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.queue == nil || l.queue.Len() < 3*batchSize // data alone needs up to two batches
}

// expectFlush announces that the caller will call flush, so that Write need not wake another goroutine.
func (l *link) expectFlush() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.flushDue = true
}

// flush sends the queue. The caller must hold l.sending.
func (l *link) flush() error {
	l.mu.Lock()
	batch := l.queue
	l.queue, l.flushDue = nil, false
	l.mu.Unlock()

	if batch == nil {
		return l.sendErr
	}
	defer recycle(batch)

	if l.sendErr == nil {
		l.sendErr = l.socket.writeThrough(l.conn, batch.Bytes())
	}
	return l.sendErr
}

// sendControlFrames sends the pings and pongs that no write of data takes along, until ctx ends.
func (l *link) sendControlFrames(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.wake:
		}

		l.sending <- struct{}{}
		_ = l.flush() // the next write reports the error
		<-l.sending
	}
}

// Close sends the reply to the peer's close frame, if one is queued, and closes the connection.
func (l *link) Close() error {
	limit := time.AfterFunc(closeTimeout, func() { Abort(l.conn) })
	defer limit.Stop()

	select {
	case l.sending <- struct{}{}:
		_ = l.flush() // the peer may be gone
		<-l.sending
	default:
	}
	return l.conn.Close()
}

// Abort closes the socket of a connection. Unlike the Close of a TLS connection, it never waits for the peer.
func Abort(conn net.Conn) {
	if upper, ok := conn.(layered); ok {
		Abort(upper.NetConn())
		return
	}
	conn.Close()
}

// layered is a connection on top of another one, like a tls.Conn.
type layered interface{ NetConn() net.Conn }
