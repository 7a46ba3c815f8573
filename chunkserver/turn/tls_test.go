package turn

import (
	"bytes"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"testing"
	"time"
)

// tap records the ciphertext that a connection receives.
type tap struct {
	net.Conn
	received []byte
}

func (c *tap) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.received = append(c.received, p[:n]...)
	return n, err
}

// records returns the number of TLS records received since the last call.
func (c *tap) records() (n int) {
	for ; len(c.received) > 0; n++ {
		c.received = c.received[5+binary.BigEndian.Uint16(c.received[3:]):]
	}
	return n
}

// tlsPair returns a TLSConn that is connected to an ordinary tls.Conn, with small socket buffers.
func tlsPair(t *testing.T) (*TLSConn, *tls.Conn, *tap) {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	public, private, err := ed25519.GenerateKey(nil)
	check(err)
	cert, err := x509.CreateCertificate(rand.NewChaCha8([32]byte{}), &x509.Certificate{}, &x509.Certificate{}, public, private)
	check(err)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	defer l.Close()
	near, err := net.Dial("tcp", l.Addr().String())
	check(err)
	far, err := l.Accept()
	check(err)
	t.Cleanup(func() { near.Close(); far.Close() })
	deadline := time.Now().Add(2 * time.Minute)
	check(errors.Join(near.SetDeadline(deadline), far.SetDeadline(deadline), near.(*net.TCPConn).SetWriteBuffer(128<<10), far.(*net.TCPConn).SetReadBuffer(128<<10)))
	wire := &tap{Conn: far}
	ours := NewTLSConn(near, &tls.Config{InsecureSkipVerify: true, DynamicRecordSizingDisabled: true}, tls.Client)
	theirs := tls.Server(wire, &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{cert}, PrivateKey: private}}, SessionTicketsDisabled: true})
	done := make(chan error, 1)
	go func() { done <- theirs.Handshake() }()
	check(errors.Join(ours.HandshakeContext(t.Context()), <-done))
	wire.received = nil
	return ours, theirs, wire
}

// A batch of small buffers is sent without blocking, in as few records as possible.
func TestTLSPacksRecords(t *testing.T) {
	t.Parallel()
	ours, theirs, wire := tlsPair(t)
	var batch net.Buffers
	for range 8 {
		batch = append(batch, make([]byte, 100), make([]byte, 4096))
	}
	if rest := SocketOf(ours).Write(batch); len(rest) > 0 {
		t.Fatalf("%d buffers were not sent", len(rest))
	}
	if _, err := io.ReadFull(theirs, make([]byte, 8*4196)); err != nil {
		t.Fatal(err)
	}
	if n := wire.records(); n != 3 {
		t.Errorf("16 buffers took %d records, want 3", n)
	}
}

// Batches of any shape arrive intact, although the socket often accepts only part of a record.
func TestTLSPartialWrites(t *testing.T) {
	t.Parallel()
	ours, theirs, _ := tlsPair(t)
	socket := SocketOf(ours)
	source := rand.NewChaCha8([32]byte{})
	rng := rand.New(source)
	onlyCiphertext, plaintext := 0, 0
	for range 40 {
		// The peer reads nothing until the socket is full, so Write would hang if it blocked.
		var sent []byte
		var rest net.Buffers
		for len(rest) == 0 {
			var batch net.Buffers
			for range 1 + rng.IntN(6) {
				p := make([]byte, []int{0, rng.IntN(100), 4096, recordSize, rng.IntN(3 * recordSize), rng.IntN(2 * flushSize)}[rng.IntN(6)])
				source.Read(p)
				batch, sent = append(batch, p), append(sent, p...)
			}
			rest = socket.Write(batch)
		}
		if len(rest) == 1 && len(rest[0]) == 0 {
			onlyCiphertext++
		} else {
			plaintext++
		}
		done := make(chan error, 1)
		go func() { done <- WriteAll(ours, &rest) }()
		got := make([]byte, len(sent))
		_, err := io.ReadFull(theirs, got)
		if err := errors.Join(err, <-done); err != nil || !bytes.Equal(got, sent) {
			t.Fatalf("the data differs, or %v", err)
		}
	}
	if onlyCiphertext == 0 || plaintext == 0 {
		t.Errorf("a case was not reached: only ciphertext was left %d times, and plaintext %d times", onlyCiphertext, plaintext)
	}
}

// Close does not wait for a full socket, and a later write fails instead of losing data silently.
func TestTLSCloseWhileFull(t *testing.T) {
	t.Parallel()
	ours, _, _ := tlsPair(t)
	socket := SocketOf(ours)
	for len(socket.Write(net.Buffers{make([]byte, recordSize)})) == 0 {
	}
	if err := ours.Close(); err != nil {
		t.Errorf("close: %v", err)
	}
	rest := socket.Write(net.Buffers{[]byte("late")})
	if len(rest) == 0 || WriteAll(ours, &rest) == nil {
		t.Error("a write succeeded after Close")
	}
}

// Reading ends the turn before it waits for the socket.
func TestTLSReadEndsTurn(t *testing.T) {
	ours, theirs, _ := tlsPair(t)
	Later(&Task{Do: func() { theirs.Write([]byte{1}) }})
	if _, err := Reader(ours).Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
}
