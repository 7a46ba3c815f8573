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
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
)

// Remote is an export of another server, as a Device of this process. All calls share one
// connection, and are under way at the same time. When the connection has ended, every call
// fails with ErrShutdown, and whoever needs the export opens it again.
type Remote struct {
	info       Info
	allocation *uint32 // id of base:allocation, if the server tells of that

	conn net.Conn
	in   *bufio.Reader // only receive reads from it

	life  context.Context // ends with the connection; its cause says why
	end   context.CancelCauseFunc
	gone  chan struct{} // closed when receive has returned
	slots chan struct{} // bounds the calls under way
	turn  chan struct{} // its holder sends

	mu      sync.Mutex
	last    uint64           // cookie; guarded by mu
	waiting map[uint64]*call // by cookie; likewise
}

// call is a request that has no complete answer yet. Its fields belong to receive until done is
// closed, except for left.
type call struct {
	offset  uint64
	data    []byte // of a READ: in memory of package buffer
	got     int    // bytes of it
	extents []Extent
	err     error

	done chan struct{}
	left bool // nobody waits for it any more; guarded by Remote.mu
}

var errLeft = errors.New("closed by its user")

// disconnectTimeout bounds the wait for a server that has stopped reading.
const disconnectTimeout = 5 * time.Second

func newRemote(a *application) *Remote {
	r := &Remote{
		info: a.info(), allocation: a.allocation, conn: a.conn, in: a.in,
		gone: make(chan struct{}), slots: make(chan struct{}, defaultMaxInFlight), turn: make(chan struct{}, 1),
		waiting: make(map[uint64]*call),
	}
	r.life, r.end = context.WithCancelCause(context.Background())
	go r.receive()
	return r
}

// Info describes the export as of when it was opened.
func (r *Remote) Info() Info { return r.info }

// Life ends with the connection.
func (r *Remote) Life() context.Context { return r.life }

// Read returns n bytes, in memory of package buffer that the caller may give back.
func (r *Remote) Read(ctx context.Context, off, n int64) ([]byte, error) {
	if n > maxPayload {
		return nil, fmt.Errorf("%w: read of %d bytes", ErrInvalid, n)
	}
	c := &call{offset: uint64(off), data: buffer.Take(int(n))}
	if err := r.ask(ctx, c, cmdRead, n, nil); err != nil {
		return nil, err // the memory is left to the collector, or has been given back
	}
	return c.data, nil
}

// WriteAt stores p at off.
func (r *Remote) WriteAt(ctx context.Context, p []byte, off int64) error {
	if len(p) > maxPayload {
		return fmt.Errorf("%w: write of %d bytes", ErrInvalid, len(p))
	}
	return r.ask(ctx, &call{offset: uint64(off)}, cmdWrite, int64(len(p)), p)
}

// Flush makes durable every change that has returned before.
func (r *Remote) Flush(ctx context.Context) error { return r.ask(ctx, new(call), cmdFlush, 0, nil) }

// Discard says that nobody needs n bytes at off any more.
func (r *Remote) Discard(ctx context.Context, off, n int64) error {
	return r.ask(ctx, &call{offset: uint64(off)}, cmdTrim, n, nil)
}

// Zero makes n bytes at off read as zeroes. The server may give up their space, also without
// punch: none of ours keeps it.
func (r *Remote) Zero(ctx context.Context, off, n int64, _ bool) error {
	return r.ask(ctx, &call{offset: uint64(off)}, cmdWriteZeroes, n, nil)
}

// Extents describes the range from off on, or a part of it that begins there.
func (r *Remote) Extents(ctx context.Context, off, n int64) ([]Extent, error) {
	if r.allocation == nil {
		return []Extent{{Length: n}}, nil
	}
	c := &call{offset: uint64(off)}
	if err := r.ask(ctx, c, cmdBlockStatus, n, nil); err != nil {
		return nil, err
	}
	if len(c.extents) == 0 || c.extents[0].Length == 0 {
		return nil, errors.New("the server doesn't tell where there is data")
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
	r.end(errLeft)
	// Every request has had its reply, so a failure to close loses nothing. It is routine: receive closes the
	// connection when the server hangs up, and TLS cannot send close_notify to a peer that is gone.
	r.conn.Close()
	<-r.gone
	return nil
}

// ask sends a request and waits for its answer.
func (r *Remote) ask(ctx context.Context, c *call, command uint16, n int64, data []byte) error {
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
	case r.turn <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	c.done = make(chan struct{})
	cookie := r.expect(c)
	r.send(ctx, request{command: command, cookie: cookie, offset: c.offset, length: uint32(n)}, data)
	<-r.turn
	if r.life.Err() != nil {
		<-r.gone
		r.finish(cookie, c) // receive may have ended before it could see it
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
		c.left = true
		return ctx.Err()
	}
}

// expect has receive know a call by the cookie that it returns.
func (r *Remote) expect(c *call) uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.last++
	r.waiting[r.last] = c
	return r.last
}

// send writes a request to the connection, which ends if that can't be done whole. The caller has
// the turn.
func (r *Remote) send(ctx context.Context, q request, data []byte) {
	stop := context.AfterFunc(ctx, func() { r.lose(ctx.Err()) })
	defer stop()
	message := net.Buffers{q.encode()}
	if len(data) > 0 {
		message = append(message, data)
	}
	if _, err := message.WriteTo(r.conn); err != nil {
		r.lose(err)
	}
}

// encode returns the fixed part of a request.
func (r request) encode() []byte {
	b := binary.BigEndian.AppendUint32(make([]byte, 0, requestSize), magicRequest)
	b = binary.BigEndian.AppendUint16(b, r.flags)
	b = binary.BigEndian.AppendUint16(b, r.command)
	b = binary.BigEndian.AppendUint64(b, r.cookie)
	b = binary.BigEndian.AppendUint64(b, r.offset)
	return binary.BigEndian.AppendUint32(b, r.length)
}

// lose ends the connection.
func (r *Remote) lose(why error) {
	r.end(fmt.Errorf("%w: the connection is lost: %w", ErrShutdown, why))
	r.conn.Close()
}

// receive takes answers until the connection ends. Then it ends all calls.
func (r *Remote) receive() {
	defer close(r.gone)
	for {
		if err := r.answer(); err != nil {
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

// finish ends a call of which nothing more comes, once.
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
		c.err = fmt.Errorf("the server sends %d bytes of %d", c.got, len(c.data))
	}
	if c.data != nil && (c.err != nil || c.left) {
		buffer.Give(c.data)
		c.data = nil
	}
	close(c.done)
}

// answer receives one reply, or one chunk of a structured one. An error ends the connection.
func (r *Remote) answer() error {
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
		err = fmt.Errorf("a reply begins with %#x", head)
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
		return fmt.Errorf("a reply to no request: %#x", cookie)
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

// chunk receives what a chunk of a structured reply consists of.
func (r *Remote) chunk(c *call, kind uint16, length uint32) error {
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
		return fmt.Errorf("a chunk of type %d has %d bytes", kind, length)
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
		return fmt.Errorf("a chunk of type %d with %d bytes", kind, length)
	}
	return nil
}

// part returns the place of n bytes at an offset among the data of a READ.
func (c *call) part(at uint64, n uint32) ([]byte, error) {
	size := uint64(len(c.data))
	if at < c.offset || at-c.offset > size || uint64(n) > size-(at-c.offset) {
		return nil, fmt.Errorf("data at %d that nobody has asked for", at)
	}
	c.got += int(n)
	return c.data[at-c.offset:][:n], nil
}

// failure is the error that a number in a reply stands for.
func failure(errno uint32, text string) error {
	for _, v := range verdicts {
		if v.errno == errno && errno != errnoIO {
			return told(v.err, text)
		}
	}
	return told(fmt.Errorf("nbd: input/output error (%d)", errno), text)
}
