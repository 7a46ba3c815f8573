// Package wire carries requests between the roles: framed binary messages on
// TCP, pipelined, answered in any order, with either end asking.
//
// A connection begins with a [Hello], which tells who is calling and from
// which session. A session has one connection: when it calls again, the older
// connection is closed, and everything that was read from it has been handed
// on, before the newer one is welcomed. A copy of a write that lingers in a
// dead connection can therefore never be applied after its retry.
//
// On the data plane a client [Conn] submits operations and reads to the
// primary of a copyset, and primaries stream [replica.Message]s to the other
// members. On the control plane chunkservers and gateways keep a session with
// the metadata leader, which calls back on the same connection.
package wire

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"net"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

// maxPending bounds the requests of one connection that are being worked on. maxPendingBytes
// bounds their payloads, and likewise the replies that the peer has not taken yet. Beyond any
// of these bounds nothing more is read.
const (
	maxPending      = 1024
	maxPendingBytes = 64 << 20
)

// Handler works on what arrives at a connection.
type Handler interface {
	// Handle is called for each request and one-way message in the order
	// of arrival, one at a time: what may block belongs into Request.Go.
	Handle(*Request)
	// Closed is called once, after the last Handle has returned.
	Closed(*Conn, error)
}

// Deaf is a Handler that refuses every request. It serves an end that is asked nothing, and
// other Handlers pass on to it what they don't know.
type Deaf struct{}

// Handle refuses the request.
func (Deaf) Handle(r *Request) {
	r.Refuse(fmt.Errorf("%w: request of kind %d is not for here", chunk.ErrInvalid, r.Kind))
}

// Closed does nothing.
func (Deaf) Closed(*Conn, error) {}

// Conn is one end of a connection. Both ends may make requests.
type Conn struct {
	nc      net.Conn
	in      *reader
	handler Handler
	out     outbox
	ctx     context.Context // ends with the connection
	cancel  context.CancelCauseFunc
	done    sync.WaitGroup
	twin    *Conn // the other end, if reads are handed over to it: see Shortcut

	handling sync.Mutex // held by whoever calls the handler

	mu      sync.Mutex
	calls   map[uint64]call // nil once closed
	lastID  uint64
	pending int // requests being worked on
	bytes   int // of their payloads
	drained sync.Cond
	looking bool // at calls that may have to be given up
}

// call is a request that has no reply yet.
type call struct {
	done func(payload []byte, err error)

	// Of those that are given up: when, and the frame that has their data.
	ctx   context.Context
	until time.Time
	frame uint64
}

// newConn makes a connection on nc, of which only in has been used so far. start sets it
// going.
func newConn(nc net.Conn, in *reader) *Conn {
	c := &Conn{nc: nc, in: in, calls: make(map[uint64]call)}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	c.out.init(nc)
	c.drained.L = &c.mu
	return c
}

func (c *Conn) start(h Handler) {
	c.handler = h
	c.done.Go(func() {
		if err := c.out.run(c.nc); err != nil {
			c.fail(fmt.Errorf("write to %v: %w", c.nc.RemoteAddr(), err))
		}
	})
	c.out.start()
	c.done.Go(func() {
		err := c.read()
		c.fail(fmt.Errorf("read from %v: %w", c.nc.RemoteAddr(), err))
		c.handling.Lock() // nothing is handed over from now on
		defer c.handling.Unlock()
		c.handler.Closed(c, context.Cause(c.ctx))
	})
}

// Close ends the connection and waits until everything that was begun on it
// has returned. It must not be called from a Handler.
func (c *Conn) Close() {
	c.fail(chunk.ErrStopped)
	c.done.Wait()
}

// Done is closed when the connection has ended, for whatever reason.
func (c *Conn) Done() <-chan struct{} { return c.ctx.Done() }

// Host is the address of the machine at the other end; empty if that is this one.
func (c *Conn) Host() string {
	if at, ok := c.nc.RemoteAddr().(*net.TCPAddr); ok {
		return at.IP.String()
	}
	return ""
}

// Err tells why the connection has ended; nil while it lives.
func (c *Conn) Err() error { return context.Cause(c.ctx) }

// fail ends the connection for a reason, without waiting.
func (c *Conn) fail(err error) {
	c.mu.Lock()
	calls := c.calls
	c.calls = nil
	c.cancel(err)
	c.drained.Broadcast()
	c.mu.Unlock()
	if calls == nil {
		return
	}
	c.out.close()
	c.nc.Close()
	c.out.await(math.MaxUint64) // then no call's data is referenced any more
	for _, call := range calls {
		call.done(nil, fmt.Errorf("%w: connection lost: %w", ErrUnavailable, err))
	}
}

// Start makes a request: done is called once, with the reply's payload or an
// error, maybe before Start returns, and must not wait. An error that wraps
// ErrUnavailable leaves open whether the request was carried out. head is
// copied; data must not change before done is called.
func (c *Conn) Start(kind Kind, head, data []byte, done func(payload []byte, err error)) {
	c.begin(kind, head, data, call{done: done})
	c.send()
}

// send sends the requests that were begun.
func (c *Conn) send() {
	c.out.send()
	if c.twin != nil {
		turn.End() // its handler may have put off a read
	}
}

// StartLater is Start for requests that are given up when ctx ends or patience is over, within
// lookPeriod. They are sent at the end of the caller's turn: see package turn.
func (c *Conn) StartLater(ctx context.Context, patience time.Duration, kind Kind, head, data []byte, done func(payload []byte, err error)) {
	c.begin(kind, head, data, call{done: done, ctx: ctx, until: time.Now().Add(patience)})
	turn.Later(&c.out.later)
}

// begin makes a request, which send or later must follow.
func (c *Conn) begin(kind Kind, head, data []byte, call call) (id, frame uint64) {
	c.mu.Lock()
	if c.calls == nil {
		c.mu.Unlock()
		call.done(nil, fmt.Errorf("%w: connection lost: %w", ErrUnavailable, c.Err()))
		return 0, 0
	}
	c.lastID++
	h := header{kind: kind, id: c.lastID}
	short := c.twin != nil && kind == KindRead
	if !short {
		call.frame = c.out.enqueue(h, head, part{data: data}) // a closed outbox comes with fail, which calls done
	}
	c.calls[h.id] = call
	if call.ctx != nil && !c.looking {
		c.looking = true
		time.AfterFunc(lookPeriod, c.look)
	}
	c.mu.Unlock()
	if short && !c.handOver(h.id, head) {
		c.out.enqueue(h, head, part{})
	}
	return h.id, call.frame
}

// lookPeriod is the time between two looks at calls that may have to be given up. A timer for
// each would take longer than to send the request.
const lookPeriod = 100 * time.Millisecond

// look gives up calls whose time is over, and looks again as long as there are others.
func (c *Conn) look() {
	var over []call
	now := time.Now()
	c.mu.Lock()
	c.looking = false
	for id, call := range c.calls {
		switch {
		case call.ctx == nil:
		case call.ctx.Err() != nil || now.After(call.until):
			over = append(over, call)
			delete(c.calls, id)
		case !c.looking:
			c.looking = true
			time.AfterFunc(lookPeriod, c.look)
		}
	}
	c.mu.Unlock()
	for _, call := range over {
		c.out.await(call.frame)
		call.done(nil, c.silent(cmp.Or(call.ctx.Err(), context.DeadlineExceeded)))
	}
	turn.End()
}

// silent is the error of a call that was given up.
func (c *Conn) silent(why error) error {
	return fmt.Errorf("%w: no reply from %v: %w", ErrUnavailable, c.nc.RemoteAddr(), why)
}

// Call makes a request and waits for its reply or the end of ctx. When it
// returns, data is no longer referenced.
func (c *Conn) Call(ctx context.Context, kind Kind, head, data []byte) ([]byte, error) {
	return c.Try(ctx, math.MaxInt64, kind, head, data)
}

// Try is Call, but waits no longer than patience.
func (c *Conn) Try(ctx context.Context, patience time.Duration, kind Kind, head, data []byte) ([]byte, error) {
	w := waiters.Get().(*waiter)
	w.timer.Reset(patience)
	id, frame := c.begin(kind, head, data, call{done: w.done})
	c.send()
	var why error
	select {
	case r := <-w.replied:
		w.timer.Stop()
		waiters.Put(w) // unlike one that was given up, which done may yet be called of
		return r.payload, r.err
	case <-ctx.Done():
		w.timer.Stop()
		why = ctx.Err()
	case <-w.timer.C:
		why = context.DeadlineExceeded
	}
	c.mu.Lock()
	delete(c.calls, id)
	c.mu.Unlock()
	if len(data) > 0 {
		c.out.await(frame)
	}
	return nil, c.silent(why)
}

// waiter is a Call that waits. It is used again when it has been replied to.
type waiter struct {
	replied chan reply
	done    func([]byte, error)
	timer   *time.Timer
}

type reply struct {
	payload []byte
	err     error
}

var waiters = sync.Pool{New: func() any {
	w := &waiter{replied: make(chan reply, 1), timer: time.NewTimer(math.MaxInt64)}
	w.done = func(p []byte, err error) { w.replied <- reply{p, err} }
	return w
}}

// Tell sends a message that has no reply. head is copied; data must never
// change again. A message that can't be sent is lost with the connection.
func (c *Conn) Tell(kind Kind, head, data []byte) {
	c.out.enqueue(header{kind: kind, flags: flagOneWay}, head, part{data: data})
	c.out.send()
}

// TellLater sends a message to another member of a copyset at the end of the caller's turn: see
// package turn. It is lost with the connection.
func (c *Conn) TellLater(m *replica.Message) {
	c.out.enqueueWith(header{kind: KindReplica, flags: flagOneWay}, func(b []byte) []byte { return appendMessage(b, m) }, messageData(m))
	turn.Later(&c.out.later)
}

// read hands on what arrives until the connection ends.
func (c *Conn) read() error {
	for {
		h, payload, err := c.in.readFrame()
		if err != nil {
			return err
		}
		if h.flags&flagReply != 0 {
			c.replied(h, payload)
			continue
		}
		if h.flags&flagOneWay == 0 && !c.admit(len(payload)) {
			return c.Err()
		}
		r := c.newRequest(h, payload, c.in.shared)
		c.handling.Lock()
		c.handler.Handle(r)
		c.handling.Unlock()
		r.leave()
	}
}

func (c *Conn) replied(h header, payload []byte) {
	c.mu.Lock()
	done := c.calls[h.id].done
	delete(c.calls, h.id)
	c.mu.Unlock()
	switch {
	case done == nil: // given up by Call
	case h.code == codeOK:
		done(payload, nil)
	default:
		done(nil, errorOf(h.code, payload))
	}
}

// admit counts a request in, after waiting for room. False: connection ended.
func (c *Conn) admit(n int) bool {
	c.out.drain(maxPendingBytes)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.full(n) {
		c.mu.Unlock()
		turn.End() // no peer can answer what it has not been sent
		c.mu.Lock()
	}
	for c.full(n) {
		c.drained.Wait()
	}
	return c.countIn(n)
}

// admitAtOnce is admit for a caller that must not wait for room.
func (c *Conn) admitAtOnce(n int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.full(n) && c.countIn(n)
}

// full reports whether a request of n bytes has to wait. mu must be held.
func (c *Conn) full(n int) bool {
	return c.calls != nil && c.pending > 0 && (c.pending >= maxPending || c.bytes+n > maxPendingBytes)
}

// countIn counts in a request of n bytes, unless the connection has ended. mu must be held.
func (c *Conn) countIn(n int) bool {
	if c.calls == nil {
		return false
	}
	c.pending++
	c.bytes += n
	return true
}
