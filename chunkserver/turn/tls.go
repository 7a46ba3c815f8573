package turn

import (
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"net"
	"sync"
	"sync/atomic"
)

const (
	// recordSize is the largest plaintext of a TLS record, in bytes.
	recordSize = 16 << 10
	// flushSize is how much plaintext is encrypted before it is sent. It bounds a connection's buffer.
	flushSize = 16 * recordSize
)

// A connection borrows these buffers only while it has something to send.
var (
	recordBuffers = sync.Pool{New: func() any { return new([recordSize]byte) }}
	cipherBuffers = sync.Pool{New: func() any { return new(bytes.Buffer) }}
)

// TLSConn is a TLS connection that sends and receives like a plain one. A tls.Conn makes a record and
// a blocking system call for each buffer that it is given. A TLSConn packs buffers into full records,
// encrypts them into memory, and sends them with one system call, which [Socket.Write] makes without
// blocking. Its reader ends the turn only when it has to read the socket.
//
// [SocketOf], [Reader] and [WriteAll] recognize a TLSConn, and any type that embeds one.
type TLSConn struct {
	*tls.Conn
	transport *transport
}

// NewTLSConn wraps c. end is tls.Server or tls.Client.
func NewTLSConn(c net.Conn, config *tls.Config, end func(net.Conn, *tls.Config) *tls.Conn) *TLSConn {
	t := &transport{Conn: c, in: newBuffered(c, readAhead), socket: SocketOf(c)}
	t.source = t.in
	return &TLSConn{end(t, config), t}
}

// encrypted is implemented by a TLSConn.
type encrypted interface{ tlsConn() *TLSConn }

func (c *TLSConn) tlsConn() *TLSConn { return c }

// NetConn returns the underlying connection.
func (c *TLSConn) NetConn() net.Conn { return c.transport.Conn }

// Tap makes the connection read its ciphertext from tap, which must read it from the result. Only the
// connection's reader may call it.
func (c *TLSConn) Tap(tap io.Reader) (ciphertext io.Reader) {
	c.transport.source = tap
	return c.transport.in
}

// HandshakeContext is like that of tls.Conn.
func (c *TLSConn) HandshakeContext(ctx context.Context) error {
	err := c.Conn.HandshakeContext(ctx)
	if err == nil {
		c.transport.established.Store(true)
	}
	return err
}

// Write blocks until p is sent. After a failure it reports no progress, and the connection is unusable.
func (c *TLSConn) Write(p []byte) (int, error) {
	if err := c.writeAll(net.Buffers{p}); err != nil {
		return 0, err
	}
	return len(p), nil
}

// writeAll sends the ciphertext that tryWrite has left, and then all. It modifies all.
func (c *TLSConn) writeAll(all net.Buffers) error {
	t := c.transport
	if !t.established.Load() {
		if err := c.HandshakeContext(context.Background()); err != nil {
			return err
		}
	}
	t.writing.Lock()
	defer t.writing.Unlock()
	for t.flush(true) && len(all) > 0 {
		all = c.encrypt(all)
	}
	return t.err
}

// tryWrite implements [Socket.Write]. If only ciphertext is left, the rest is one empty buffer.
func (c *TLSConn) tryWrite(all net.Buffers) (rest net.Buffers) {
	t := c.transport
	if len(all) == 0 || !t.established.Load() || !t.writing.TryLock() {
		return all
	}
	defer t.writing.Unlock()
	for rest = all; t.flush(false); rest = c.encrypt(rest) {
		if len(rest) == 0 {
			return nil
		}
	}
	if len(rest) == 0 {
		rest = all[len(all)-1:]
		rest[0] = nil
	}
	return rest
}

// encrypt queues up to flushSize bytes of all as records, and returns the rest. Every record but the
// last is full. transport.writing must be held.
func (c *TLSConn) encrypt(all net.Buffers) (rest net.Buffers) {
	t := c.transport
	seal := func(p []byte) {
		if len(p) > 0 && t.err == nil {
			_, t.err = c.Conn.Write(p)
		}
	}

	scratch := recordBuffers.Get().(*[recordSize]byte)
	defer recordBuffers.Put(scratch)
	record := scratch[:0]
	for budget := flushSize; len(all) > 0 && budget > 0; {
		p := all[0]
		n := min(len(p), recordSize-len(record))
		switch {
		case len(record) == 0 && len(all) == 1: // there is nothing to combine it with
			n = min(len(p), budget)
			seal(p[:n])
		case n == recordSize: // whole records need no copy
			n = min(len(p), budget) / recordSize * recordSize
			seal(p[:n])
		default:
			record = append(record, p[:n]...)
			if len(record) == recordSize {
				seal(record)
				record = record[:0]
			}
		}
		budget -= n
		all[0] = p[n:]
		if len(all[0]) == 0 {
			all = all[1:]
		}
	}
	seal(record)
	return all
}

// transport is the connection below TLS. After the handshake, its Write only queues ciphertext, so a
// tls.Conn never blocks on the socket while it holds its locks.
type transport struct {
	net.Conn
	in          buffered
	source      io.Reader   // reads in; see TLSConn.Tap
	socket      *Socket     // nil if Conn has no nonblocking writes
	established atomic.Bool // the handshake has succeeded

	writing sync.Mutex    // held by the goroutine that encrypts and sends; guards the fields below
	sending *bytes.Buffer // the buffer that unsent is part of
	unsent  []byte        // ciphertext that precedes queued
	vector  [1][]byte     // avoids an allocation
	err     error         // the first failure

	mu     sync.Mutex
	queued *bytes.Buffer // ciphertext; nil if there is none
}

// NetConn returns the underlying connection, for callers that have only the tls.Conn.
func (t *transport) NetConn() net.Conn { return t.Conn }

func (t *transport) Read(p []byte) (int, error) { return t.source.Read(p) }

func (t *transport) Write(p []byte) (int, error) {
	if !t.established.Load() {
		return t.Conn.Write(p)
	}
	t.mu.Lock()
	if t.queued == nil {
		t.queued = cipherBuffers.Get().(*bytes.Buffer)
	}
	t.queued.Write(p)
	t.mu.Unlock()
	if t.writing.TryLock() { // an alert or key update; if it does not fit, it goes with the next write
		defer t.writing.Unlock()
		t.flush(t.socket == nil)
	}
	return len(p), nil
}

// flush sends the ciphertext, and reports whether all of it was sent. writing must be held.
func (t *transport) flush(block bool) bool {
	for t.err == nil {
		if len(t.unsent) == 0 && !t.dequeue() {
			return true
		}
		if t.socket != nil && t.sendAtOnce() {
			continue
		}
		if !block {
			return false
		}
		_, t.err = t.Conn.Write(t.unsent)
		t.unsent = nil
	}
	return false
}

// sendAtOnce sends as much of unsent as the socket accepts, and reports whether that was all. writing must be held.
func (t *transport) sendAtOnce() bool {
	t.vector[0] = t.unsent
	if rest := t.socket.Write(t.vector[:]); len(rest) > 0 {
		t.unsent = rest[0]
		return false
	}
	t.unsent = nil
	return true
}

// dequeue releases the buffer that has been sent, and moves the queued ciphertext to unsent. If there is
// none, it returns false. writing must be held.
func (t *transport) dequeue() bool {
	if t.sending != nil {
		t.sending.Reset()
		cipherBuffers.Put(t.sending)
		t.sending, t.vector[0] = nil, nil
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.queued == nil {
		return false
	}
	t.sending, t.unsent, t.queued = t.queued, t.queued.Bytes(), nil
	return true
}

// WriteAll blocks until all is written to conn, with as few system calls and TLS records as possible.
// It consumes all, like net.Buffers.WriteTo.
func WriteAll(conn net.Conn, all *net.Buffers) (err error) {
	switch c := conn.(type) {
	case encrypted:
		err = c.tlsConn().writeAll(*all)
	case batchWriter:
		err = c.WriteBuffers(*all)
	default:
		_, err = all.WriteTo(conn)
		return err
	}
	*all = (*all)[len(*all):]
	return err
}

// A batchWriter is a connection that combines buffers by itself, such as a WebSocket tunnel.
type batchWriter interface{ WriteBuffers(net.Buffers) error }
