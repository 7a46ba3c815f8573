package nbdrelay

import (
	"bufio"
	"io"
	"net"
	"sync"
)

const (
	// bufferSize is the size of each input and output buffer.
	bufferSize = 256 << 10
	// directSize is the size from which a part of a payload costs more to copy than to send by itself.
	directSize = 64 << 10
)

// A stream is one direction of a connection. One goroutine reads its input, and passes messages to its output. Other
// goroutines can insert whole messages between those.
//
// The stream sends its output whenever it must wait for input. Messages that arrive together thus leave together,
// and none waits for a later one.
type stream struct {
	in input

	mu      sync.Mutex // held while a message is written to out
	out     output
	passing bool // the reading goroutine holds mu; only that goroutine uses this field
	unsent  bool // the reading goroutine has written to out since its last flush; only that goroutine uses this field
}

func newStream(from, to net.Conn) *stream {
	s := &stream{out: output{bufio.NewWriterSize(to, bufferSize), to}}
	s.in.Reader = bufio.NewReaderSize(source{from, s}, bufferSize)
	return s
}

// pass writes a header, and then the next n bytes of the input. Only the reading goroutine may call it.
func (s *stream) pass(header []byte, n int64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.passing, s.unsent = true, true
	defer func() { s.passing = false }()

	if _, err := s.out.Write(header); err != nil {
		return err
	}
	return s.in.copyTo(s.out, n)
}

// insert sends whole messages.
func (s *stream) insert(parts ...[]byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, part := range parts {
		if _, err := s.out.Write(part); err != nil {
			return err
		}
	}
	return s.out.Flush()
}

// flush sends what the reading goroutine has passed.
func (s *stream) flush() error {
	switch {
	case s.passing:
		return s.out.Flush()
	case s.unsent:
		s.unsent = false
		return s.insert()
	}
	return nil
}

// A source is the connection below a stream's input.
type source struct {
	conn   net.Conn
	stream *stream
}

func (s source) Read(p []byte) (int, error) {
	if err := s.stream.flush(); err != nil {
		return 0, err
	}
	return s.conn.Read(p)
}

// An output is the buffered output of a stream.
type output struct {
	*bufio.Writer
	conn net.Conn
}

// Write sends a large part without a copy, unless it can join buffered output.
func (o output) Write(p []byte) (int, error) {
	if o.Buffered() == 0 && len(p) >= directSize {
		return o.conn.Write(p)
	}
	return o.Writer.Write(p)
}

// An input is the buffered input of a stream.
type input struct{ *bufio.Reader }

// take consumes n bytes, which stay valid until the next call.
func (in *input) take(n int) ([]byte, error) {
	taken, err := in.Peek(n)
	if err != nil {
		return nil, err
	}

	_, err = in.Discard(n)
	return taken, err
}

// copyTo writes the next n bytes to w, straight from the buffer.
func (in *input) copyTo(w io.Writer, n int64) error {
	for n > 0 {
		if _, err := in.Peek(1); err != nil {
			return err
		}
		part, err := in.take(int(min(n, int64(in.Buffered()))))
		if err != nil {
			return err
		}

		if _, err := w.Write(part); err != nil {
			return err
		}
		n -= int64(len(part))
	}
	return nil
}
