package nbd

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

// Remote is a [Device] backed by an export of another NBD server. Concurrent calls are multiplexed
// over one connection. Once the connection is lost, every call fails with ErrShutdown, and the
// caller must open the export again.
type Remote struct {
	info        Info
	allocation  *uint32 // ID of the base:allocation context; nil if the server does not support it
	conditional bool    // conditional reads are negotiated

	conn net.Conn
	in   *bufio.Reader // only receive reads from it

	life    context.Context // canceled, with the reason as its cause, when the connection ends
	end     context.CancelCauseFunc
	gone    chan struct{} // closed when receive has returned
	slots   chan struct{} // semaphore that bounds the calls in flight
	sending chan struct{} // a mutex for writing to conn that can be awaited in a select

	mu      sync.Mutex
	last    uint64           // last cookie issued; guarded by mu
	waiting map[uint64]*call // calls in flight, by cookie; guarded by mu
}

// call is a request in flight. Except for abandoned, its fields belong to the receive goroutine until
// done is closed.
type call struct {
	offset  uint64
	flags   uint16 // of the request
	data    []byte // destination of a READ, from package buffer
	got     int    // bytes of data received so far
	extents []Extent
	err     error

	conditional bool   // the request is a conditional read
	hasCopy     bool   // it carries a hash
	form        uint16 // chunkSame or chunkCompressed, if the reply has such a chunk
	compressed  int    // length of the Snappy block with which data begins

	done      chan struct{}
	abandoned bool // the caller has stopped waiting; guarded by Remote.mu
}

var errClientClosed = errors.New("connection closed by the client")

// disconnectTimeout bounds the wait for a server that has stopped reading.
const disconnectTimeout = 5 * time.Second

func newRemote(a *application) *Remote {
	r := &Remote{
		info: a.info(), allocation: a.allocation, conditional: a.conditional, conn: a.conn, in: a.in,
		gone: make(chan struct{}), slots: make(chan struct{}, defaultMaxInFlight), sending: make(chan struct{}, 1),
		waiting: make(map[uint64]*call),
	}
	r.life, r.end = context.WithCancelCause(context.Background())
	go r.receive()
	return r
}

// Info describes the export at the time it was opened.
func (r *Remote) Info() Info { return r.info }

// Life returns a context that is canceled when the connection ends.
func (r *Remote) Life() context.Context { return r.life }

// Read returns n bytes at off, in a buffer that the caller may release with buffer.Give.
func (r *Remote) Read(ctx context.Context, off, n int64) ([]byte, error) {
	if n > maxPayload {
		return nil, fmt.Errorf("%w: read of %d bytes", ErrInvalid, n)
	}
	c := &call{offset: uint64(off), data: buffer.Take(int(n))}
	if err := r.roundTrip(ctx, c, cmdRead, n, nil); err != nil {
		return nil, err // finish releases the buffer; if the request was never sent, it is garbage collected
	}
	return c.data, nil
}

// WriteAt stores p at off.
func (r *Remote) WriteAt(ctx context.Context, p []byte, off int64) error {
	if len(p) > maxPayload {
		return fmt.Errorf("%w: write of %d bytes", ErrInvalid, len(p))
	}
	return r.roundTrip(ctx, &call{offset: uint64(off)}, cmdWrite, int64(len(p)), p)
}

// Flush makes all previously acknowledged writes durable.
func (r *Remote) Flush(ctx context.Context) error {
	return r.roundTrip(ctx, new(call), cmdFlush, 0, nil)
}

// Discard trims n bytes at off.
func (r *Remote) Discard(ctx context.Context, off, n int64) error {
	return r.roundTrip(ctx, &call{offset: uint64(off)}, cmdTrim, n, nil)
}

// Zero makes n bytes at off read as zeros. It never sets NBD_CMD_FLAG_NO_HOLE, so the server may
// deallocate the range whatever the last argument is; localsnap's servers always do.
func (r *Remote) Zero(ctx context.Context, off, n int64, _ bool) error {
	return r.roundTrip(ctx, &call{offset: uint64(off)}, cmdWriteZeroes, n, nil)
}

// Extents returns the allocation status of [off, off+n), or of a prefix of that range. The protocol can
// only limit a reply to one extent, so a higher limit has no effect.
func (r *Remote) Extents(ctx context.Context, off, n int64, limit int) ([]Extent, error) {
	if r.allocation == nil {
		return []Extent{{Length: n}}, nil
	}
	c := &call{offset: uint64(off)}
	if limit == 1 {
		c.flags = flagReqOne
	}
	if err := r.roundTrip(ctx, c, cmdBlockStatus, n, nil); err != nil {
		return nil, err
	}
	if len(c.extents) == 0 || c.extents[0].Length == 0 {
		return nil, errors.New("the server sent an empty block status reply")
	}
	return c.extents, nil
}

// Close closes the connection. All other calls must have returned. If done is set, Close first sends
// NBD_CMD_DISC, so that the server releases the export instead of waiting for a reconnect.
// It is not an error if the server has already hung up.
func (r *Remote) Close(done bool) error {
	if done && r.life.Err() == nil {
		// The request has no reply, and the connection is closed whether or not it was sent.
		r.conn.SetWriteDeadline(time.Now().Add(disconnectTimeout))
		r.conn.Write(request{command: cmdDisc}.encode())
	}
	r.end(errClientClosed)
	// Every request has had its reply, so a failure to close loses nothing. It is routine: receive closes the
	// connection when the server hangs up, and TLS cannot send close_notify to a peer that is gone.
	r.conn.Close()
	<-r.gone
	return nil
}

// roundTrip sends a request and waits for its reply.
func (r *Remote) roundTrip(ctx context.Context, c *call, command uint16, n int64, data []byte) error {
	if n < 0 || n > math.MaxUint32 {
		return fmt.Errorf("%w: %d bytes", ErrInvalid, n)
	}
	select {
	case r.slots <- struct{}{}:
		defer func() { <-r.slots }()
	case <-ctx.Done():
		return ctx.Err()
	}
	select {
	case r.sending <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	c.done = make(chan struct{})
	cookie := r.expect(c)
	r.send(ctx, request{flags: c.flags, command: command, cookie: cookie, offset: c.offset, length: uint32(n)}, data)
	<-r.sending
	if r.life.Err() != nil {
		<-r.gone
		r.finish(cookie, c) // receive may have exited before the call was registered
	}
	select {
	case <-c.done:
		return c.err
	case <-ctx.Done():
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	select {
	case <-c.done:
		return c.err
	default:
		c.abandoned = true
		return ctx.Err()
	}
}

// expect registers a call with the receive goroutine and returns its cookie.
func (r *Remote) expect(c *call) uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.last++
	r.waiting[r.last] = c
	return r.last
}

// send writes a request. A failed or canceled write closes the connection, because a partial request
// corrupts the stream. The caller must hold r.sending.
func (r *Remote) send(ctx context.Context, q request, data []byte) {
	stop := context.AfterFunc(ctx, func() { r.lose(ctx.Err()) })
	defer stop()
	message := net.Buffers{q.encode()}
	if len(data) > 0 {
		message = append(message, data)
	}
	if err := turn.WriteAll(r.conn, &message); err != nil {
		r.lose(err)
	}
}

// encode returns the request's header in wire format.
func (r request) encode() []byte {
	b := binary.BigEndian.AppendUint32(make([]byte, 0, requestSize), magicRequest)
	b = binary.BigEndian.AppendUint16(b, r.flags)
	b = binary.BigEndian.AppendUint16(b, r.command)
	b = binary.BigEndian.AppendUint64(b, r.cookie)
	b = binary.BigEndian.AppendUint64(b, r.offset)
	return binary.BigEndian.AppendUint32(b, r.length)
}

// lose closes the connection after a failure.
func (r *Remote) lose(why error) {
	r.end(fmt.Errorf("%w: the connection is lost: %w", ErrShutdown, why))
	r.conn.Close()
}

// receive reads replies until the connection ends, and then fails all calls in flight.
func (r *Remote) receive() {
	defer close(r.gone)
	for {
		if err := r.readReply(); err != nil {
			r.lose(midMessage(err))
			break
		}
	}
	r.mu.Lock()
	left := maps.Clone(r.waiting)
	r.mu.Unlock()
	for cookie, c := range left {
		r.finish(cookie, c)
	}
}

// finish completes a call, unless it is complete already.
func (r *Remote) finish(cookie uint64, c *call) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.waiting[cookie] != c {
		return
	}
	delete(r.waiting, cookie)
	if c.err == nil && r.life.Err() != nil {
		c.err = context.Cause(r.life)
	}
	if c.err == nil && c.got != len(c.data) {
		c.err = fmt.Errorf("short read: the server sent %d of %d bytes", c.got, len(c.data))
	}
	if c.data != nil && (c.err != nil || c.abandoned) {
		buffer.Give(c.data)
		c.data = nil
	}
	close(c.done)
}

// readReply reads a simple reply, or one chunk of a structured reply. Any error is fatal to the connection.
func (r *Remote) readReply() error {
	head, err := r.in.Peek(4)
	if err != nil {
		return err
	}
	var (
		simple = binary.BigEndian.Uint32(head) == magicSimple
		kind   = chunkNone
		last   = true
		length uint32
	)
	switch {
	case simple:
		head, err = r.in.Peek(16)
	case binary.BigEndian.Uint32(head) == magicStructured:
		if head, err = r.in.Peek(20); err == nil {
			last = binary.BigEndian.Uint16(head[4:])&chunkDone != 0
			kind, length = binary.BigEndian.Uint16(head[6:]), binary.BigEndian.Uint32(head[16:])
		}
	default:
		err = fmt.Errorf("invalid reply magic %#x", head)
	}
	if err != nil {
		return err
	}
	cookie, errno := binary.BigEndian.Uint64(head[8:]), binary.BigEndian.Uint32(head[4:])
	r.in.Discard(len(head))
	r.mu.Lock()
	c := r.waiting[cookie]
	r.mu.Unlock()
	if c == nil {
		return fmt.Errorf("reply with unknown cookie %#x", cookie)
	}
	if simple {
		if errno != 0 {
			c.err = failure(errno, "")
		}
	} else if err := r.chunk(c, kind, length); err != nil {
		return err
	}
	if last {
		r.finish(cookie, c)
	}
	return nil
}

// chunk reads the payload of a structured reply chunk into c.
func (r *Remote) chunk(c *call, kind uint16, length uint32) error {
	if kind == chunkSame || kind == chunkCompressed {
		return r.conditionalChunk(c, kind, length)
	}
	if kind == chunkOffsetData && length > 8 {
		at, err := r.in.Peek(8)
		if err != nil {
			return err
		}
		part, err := c.part(binary.BigEndian.Uint64(at), length-8)
		if err == nil {
			r.in.Discard(8)
			_, err = io.ReadFull(r.in, part)
		}
		return err
	}
	if length > maxOption {
		return fmt.Errorf("reply chunk of type %d is too long: %d bytes", kind, length)
	}
	body := make([]byte, length)
	if _, err := io.ReadFull(r.in, body); err != nil {
		return err
	}
	switch {
	case kind == chunkNone && length == 0:
	case kind == chunkOffsetHole && length == 12:
		part, err := c.part(binary.BigEndian.Uint64(body), binary.BigEndian.Uint32(body[8:]))
		clear(part)
		return err
	case kind == chunkBlockStatus && length%8 == 4:
		if r.allocation == nil || binary.BigEndian.Uint32(body) != *r.allocation {
			return nil
		}
		for d := body[4:]; len(d) > 0; d = d[8:] {
			flags := binary.BigEndian.Uint32(d[4:])
			c.extents = append(c.extents, Extent{
				Length: int64(binary.BigEndian.Uint32(d)), Hole: flags&allocationHole != 0, Zero: flags&allocationZero != 0,
			})
		}
	case kind&chunkErrors != 0 && length >= 6:
		text := body[6:]
		text = text[:min(len(text), int(binary.BigEndian.Uint16(body[4:])))]
		c.err = failure(binary.BigEndian.Uint32(body), string(text))
	default:
		return fmt.Errorf("invalid reply chunk: type %d, %d bytes", kind, length)
	}
	return nil
}

// part returns the slice of a READ's buffer for n bytes at an export offset, and counts them as received.
func (c *call) part(at uint64, n uint32) ([]byte, error) {
	size := uint64(len(c.data))
	if at < c.offset || at-c.offset > size || uint64(n) > size-(at-c.offset) {
		return nil, fmt.Errorf("reply data at offset %d is outside the requested range", at)
	}
	c.got += int(n)
	return c.data[at-c.offset:][:n], nil
}

// failure converts the error number and message of a reply to an error.
func failure(errno uint32, text string) error {
	for _, v := range verdicts {
		if v.errno == errno && errno != errnoIO {
			return withMessage(v.err, text)
		}
	}
	return withMessage(fmt.Errorf("nbd: %w (%d)", syscall.EIO, errno), text)
}
