package tunnel

import (
	"errors"
	"io"
	"net"
	"sync"
	"time"
)

// payloads holds verified input until the caller has read it. An idle connection has none.
var payloads = sync.Pool{New: func() any { return new([maxPayload]byte) }}

// A checkedConn is one end of a checked stream. Read returns a byte only after it has verified that byte's record.
type checkedConn struct {
	*conn
	onCorrupt func(error) // called at most once

	writing sync.Mutex
	sent    uint64 // the position of the next record

	verifying sync.Mutex // guards the remaining fields
	received  uint64     // the position of the next record
	header    [headerSize]byte
	buffer    *[maxPayload]byte // nil if unread is empty
	unread    []byte            // the verified part of buffer that Read has not returned yet
	failure   error
}

func newCheckedConn(plain *conn, onCorrupt func(error)) *checkedConn {
	c := &checkedConn{conn: plain, onCorrupt: onCorrupt}
	c.background.Go(c.sendEmptyRecords)
	return c
}

// sendEmptyRecords repeats the position. If the last record were lost, both ends would otherwise wait for each other.
func (c *checkedConn) sendEmptyRecords() {
	for {
		select {
		case <-c.stopped:
			return
		case <-time.After(pingInterval):
		}

		if c.writing.TryLock() { // a write in progress carries the position too
			_ = c.writeLocked(nil) // the next write reports the error
			c.writing.Unlock()
		}
	}
}

func (c *checkedConn) Write(p []byte) (int, error) {
	if err := c.WriteBuffers(net.Buffers{p}); err != nil {
		return 0, err
	}
	return len(p), nil
}

// WriteBuffers writes all buffers, in as few records as possible.
func (c *checkedConn) WriteBuffers(all net.Buffers) error {
	c.writing.Lock()
	defer c.writing.Unlock()
	return c.writeLocked(all)
}

func (c *checkedConn) writeLocked(all net.Buffers) error {
	all, c.sent = encodeRecords(all, c.sent)
	return c.conn.WriteBuffers(all)
}

func (c *checkedConn) Read(p []byte) (n int, err error) {
	c.verifying.Lock()
	defer c.verifying.Unlock()

	if len(p) == 0 {
		return 0, nil
	}
	if len(c.unread) > 0 {
		return c.takeUnread(p), nil
	}

	for n == 0 && c.failure == nil {
		n, c.failure = c.readRecord(p)
		if errors.Is(c.failure, errCorrupt) {
			c.onCorrupt(c.failure)
			Abort(c.Conn)
		}
	}
	return n, c.failure
}

// readRecord reads and verifies one record. It puts the payload into p, and keeps the part that does not fit.
func (c *checkedConn) readRecord(p []byte) (int, error) {
	if _, err := io.ReadFull(c.conn, c.header[:]); err != nil {
		return 0, err
	}
	h, err := decodeHeader(c.header[:], c.received)
	if err != nil {
		return 0, err
	}
	c.received += uint64(h.length)

	if int(h.length) <= len(p) {
		return c.readPayload(h, p)
	}

	c.buffer = payloads.Get().(*[maxPayload]byte)
	n, err := c.readPayload(h, c.buffer[:])
	c.unread = c.buffer[:n]
	return c.takeUnread(p), err
}

// readPayload returns the length of the verified payload, or else 0 and an error.
func (c *checkedConn) readPayload(h header, to []byte) (int, error) {
	payload := to[:h.length]
	c.link.progress.require()
	_, err := io.ReadFull(c.conn, payload)
	c.link.progress.waive()

	switch {
	case err == nil:
		err = h.verify(payload)
	case err == io.EOF:
		err = io.ErrUnexpectedEOF
	case errors.Is(err, errTrickle):
		err = corruptAt(h.position, "is incomplete")
	}
	if err != nil {
		return 0, err
	}
	return len(payload), nil
}

func (c *checkedConn) takeUnread(p []byte) int {
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	if len(c.unread) == 0 {
		payloads.Put(c.buffer)
		c.buffer, c.unread = nil, nil
	}
	return n
}

// Readable reports whether unread input is known to have arrived. Only the connection's reader may call it.
func (c *checkedConn) Readable() bool { return len(c.unread) > 0 || c.conn.Readable() }

// minProgress is the number of bytes that must arrive within maxSilence while a payload is incomplete.
const minProgress = 1 << 10

var errTrickle = errors.New("only keepalives arrive")

// A progressCheck detects a payload that has lost bytes. The peer's keepalives would take hours to fill the gap, and
// meanwhile keep the connection from falling silent. Only the connection's reader uses it.
type progressCheck struct {
	since   time.Time // zero while no progress is required
	arrived int       // in bytes, since then
}

func (p *progressCheck) require() { *p = progressCheck{since: time.Now()} }

func (p *progressCheck) waive() { *p = progressCheck{} }

// add counts n bytes of input. It returns errTrickle if too few have arrived.
func (p *progressCheck) add(n int) error {
	if p.since.IsZero() {
		return nil
	}

	p.arrived += n
	if p.arrived >= minProgress {
		p.require()
	} else if time.Since(p.since) > maxSilence {
		return errTrickle
	}
	return nil
}
