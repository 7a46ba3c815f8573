package tunnel

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"sync"
)

// readAhead is how much ciphertext one system call can receive.
const readAhead = 128 << 10

// BelowTLS wraps a connection on which TLS will run. A tls.Conn makes a system call for each record of 16 KiB. If the
// connection becomes a tunnel, the wrapper combines those calls. Until then, it has no effect.
func BelowTLS(conn net.Conn) net.Conn { return &socket{Conn: conn} }

// A socket is the result of BelowTLS. Its unexported methods accept a nil socket.
type socket struct {
	net.Conn
	in *bufio.Reader // nil until the tunnel begins

	mu      sync.Mutex
	records *bytes.Buffer // collects the output during writeThrough; otherwise nil
}

// socketBelow returns the socket below a TLS connection, or nil if it has none.
func socketBelow(conn net.Conn) *socket {
	upper, ok := conn.(layered)
	if !ok {
		return nil
	}
	s, _ := upper.NetConn().(*socket)
	return s
}

// NetConn returns the underlying connection.
func (s *socket) NetConn() net.Conn { return s.Conn }

// startReadAhead must not run during a Read.
func (s *socket) startReadAhead() {
	if s != nil {
		s.in = bufio.NewReaderSize(s.Conn, readAhead)
	}
}

func (s *socket) hasInput() bool { return s != nil && s.in.Buffered() > 0 }

func (s *socket) Read(p []byte) (int, error) {
	if s.in == nil {
		return s.Conn.Read(p)
	}
	return s.in.Read(p)
}

func (s *socket) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.records == nil {
		return s.Conn.Write(p)
	}
	return s.records.Write(p)
}

// writeThrough writes p to the TLS connection above s, and sends all resulting records together.
func (s *socket) writeThrough(upper io.Writer, p []byte) error {
	if s == nil {
		_, err := upper.Write(p)
		return err
	}

	records := buffers.Get().(*bytes.Buffer)
	defer recycle(records)
	s.mu.Lock()
	s.records = records
	s.mu.Unlock()

	_, err := upper.Write(p)

	s.mu.Lock()
	defer s.mu.Unlock()
	s.records = nil
	if err == nil {
		_, err = s.Conn.Write(records.Bytes())
	}
	return err
}
