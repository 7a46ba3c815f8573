package turn

import (
	"io"
	"net"
	"os"
	"runtime"
	"syscall"
)

// Socket reads and writes a connection with raw non-blocking system calls. An ordinary system call
// would wake the runtime's monitor thread each time to check whether it blocks. One reader and one
// writer may use a Socket concurrently.
type Socket struct {
	conn syscall.RawConn
	tls  *TLSConn // if set, it does the work instead of conn
	in   struct {
		try func(fd uintptr) bool // readFrom, bound once to avoid allocations
		p   []byte
		n   int
		err error
	}
	out struct {
		try    func(fd uintptr) bool // writeTo, bound once to avoid allocations
		rest   net.Buffers
		iovecs vectors
	}
}

// SocketOf returns the Socket of a TCP or Unix connection, or of a [TLSConn] on one. For any other
// type, and on other systems than Linux, it returns nil.
func SocketOf(conn any) *Socket {
	if runtime.GOOS != "linux" {
		return nil
	}

	var raw syscall.RawConn
	var err error
	switch conn := conn.(type) {
	case encrypted:
		if conn.tlsConn().transport.socket == nil {
			return nil
		}
		return &Socket{tls: conn.tlsConn()}
	case *net.UnixConn:
		raw, err = conn.SyscallConn()
	case *net.TCPConn:
		raw, err = conn.SyscallConn()
	default:
		return nil
	}
	if err != nil {
		return nil
	}
	s := &Socket{conn: raw}
	s.in.try, s.out.try = s.readFrom, s.writeTo
	return s
}

// reader ends the caller's turn before each read.
type reader struct{ io.Reader }

func (r reader) Read(p []byte) (int, error) {
	End()
	return r.Reader.Read(p)
}

// Reader wraps a reader, usually a connection, so that each read first calls [End].
func Reader(of io.Reader) io.Reader {
	if _, ok := of.(encrypted); ok { // it calls End itself, and only if it has no buffered record
		return of
	}
	if messages, ok := of.(interface{ BeforeWait(func()) }); ok { // one turn then covers all messages that arrive together
		messages.BeforeWait(End)
		return of
	}
	if s := SocketOf(of); s != nil {
		return reader{s}
	}
	return reader{of}
}

// Read blocks until data is available, like net.Conn.Read.
func (s *Socket) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	if s.tls != nil {
		return s.tls.Read(p)
	}
	s.in.p = p
	return s.await(s.in.try)
}

// await calls try, which must call readFrom, whenever the socket may be readable. It returns the result of the
// first read that does not block.
func (s *Socket) await(try func(fd uintptr) bool) (int, error) {
	in := &s.in
	err := s.conn.Read(try)
	in.p = nil
	switch {
	case err != nil:
		return 0, err
	case in.err != nil:
		return 0, os.NewSyscallError("read", in.err)
	case in.n == 0:
		return 0, io.EOF
	}
	return in.n, nil
}

// Readable reports whether input has arrived that has not been read. With TLS it may overlook up to
// one record, and the input may be less than one. Only the connection's reader may call it.
func (s *Socket) Readable() bool {
	if s.tls != nil && s.tls.transport.in.Buffered() > 0 {
		return true
	}
	return s.Unread() > 0
}

// Unread is like Readable, but returns the number of bytes. With TLS, it counts ciphertext.
func (s *Socket) Unread() int {
	if s.tls != nil {
		t := s.tls.transport
		return t.in.Buffered() + t.socket.Unread()
	}
	return unread(s.conn)
}

// readFrom reports false if the read would block.
func (s *Socket) readFrom(fd uintptr) bool {
	in := &s.in
	for {
		switch in.n, in.err = read(int(fd), in.p); in.err {
		case syscall.EINTR:
		case syscall.EAGAIN:
			return false
		default:
			return true
		}
	}
}

// Write writes as much as it can without blocking and returns the rest. It modifies all. It does
// not report errors: the caller meets them when it passes the rest to [WriteAll], as it must
// unless the rest has no buffers.
func (s *Socket) Write(all net.Buffers) (rest net.Buffers) {
	if s.tls != nil {
		return s.tls.tryWrite(all)
	}
	out := &s.out
	out.rest = all
	s.conn.Write(out.try)
	rest, out.rest = out.rest, nil
	return rest
}

// maxIovecs is the maximum number of buffers in one writev call.
const maxIovecs = 1024

// writeTo always returns true, so that RawConn.Write does not wait for the socket to drain.
func (s *Socket) writeTo(fd uintptr) bool {
	out := &s.out
	for len(out.rest) > 0 {
		n, err := out.iovecs.write(int(fd), out.rest[:min(len(out.rest), maxIovecs)])
		if err == syscall.EINTR {
			continue
		}
		if err != nil {
			return true
		}
		for len(out.rest) > 0 && n >= len(out.rest[0]) {
			n -= len(out.rest[0])
			out.rest = out.rest[1:]
		}
		if n > 0 {
			out.rest[0] = out.rest[0][n:]
		}
	}
	return true
}
