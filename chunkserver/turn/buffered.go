package turn

import (
	"bufio"
	"io"
	"sync"
)

const (
	// readAhead is how much ciphertext one system call can receive.
	readAhead = 128 << 10
	// plainReadAhead is the same without TLS. It is smaller, because data beyond it reaches the caller without a copy.
	plainReadAhead = 64 << 10
)

// readBuffers is shared by all connections. A node with many drives has thousands, and most are idle.
var readBuffers = sync.Pool{New: func() any { return new([readAhead]byte) }}

// BufferedReader is like [Reader], but one system call serves many small reads. While it waits
// for a socket, it holds no buffer.
func BufferedReader(of io.Reader) io.Reader {
	if _, ok := of.(encrypted); ok { // it is buffered already
		return of
	}
	return newBuffered(of, plainReadAhead)
}

// buffered is a reader that reads ahead.
type buffered interface {
	io.Reader
	Buffered() int // bytes that Read returns without a system call
}

// newBuffered returns a reader that reads up to size bytes ahead on a connection without TLS.
func newBuffered(of io.Reader, size int) buffered {
	s := SocketOf(of)
	if s == nil || s.tls != nil {
		return bufio.NewReaderSize(Reader(of), size)
	}

	r := &pooledReader{socket: s, size: size}
	r.try = r.fillFrom
	return r
}

// A pooledReader reads ahead into a buffer that it borrows from readBuffers.
type pooledReader struct {
	socket *Socket
	size   int
	try    func(fd uintptr) bool // fillFrom, bound once to avoid allocations

	buffer *[readAhead]byte // Invariant: nil if unread is empty
	unread []byte
}

func (r *pooledReader) Buffered() int { return len(r.unread) }

func (r *pooledReader) Read(p []byte) (int, error) {
	if len(r.unread) == 0 {
		End()
		if len(p) == 0 || len(p) >= r.size {
			return r.socket.Read(p)
		}
		if _, err := r.socket.await(r.try); err != nil {
			return 0, err
		}
	}

	n := copy(p, r.unread)
	r.keep(r.unread[n:])
	return n, nil
}

// fillFrom reports false if the read would block.
func (r *pooledReader) fillFrom(fd uintptr) bool {
	r.buffer = readBuffers.Get().(*[readAhead]byte)
	in := &r.socket.in
	in.p = r.buffer[:r.size]
	done := r.socket.readFrom(fd)
	in.p = nil

	r.keep(r.buffer[:max(0, in.n)])
	return done
}

// keep sets the unread part of the buffer, and returns the buffer to the pool if that part is empty.
func (r *pooledReader) keep(unread []byte) {
	r.unread = unread
	if len(unread) == 0 {
		readBuffers.Put(r.buffer)
		r.buffer, r.unread = nil, nil
	}
}
