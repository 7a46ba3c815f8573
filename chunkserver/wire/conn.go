// Package wire implements the RPC protocol between the roles: framed binary messages over TCP.
// Requests are pipelined, replies come in any order, and either end may send requests.
//
// A connection starts with a [Hello], which identifies the caller and its session. A session has
// one connection. When it reconnects, the server closes the old connection, and finishes handling
// everything read from it, before it accepts the new one. A write delayed in a dead connection can
// therefore never be applied after its retry.
//
// On the data plane, clients send operations and reads to a copyset's primary, and primaries stream
// [replica.Message] values to the other members. On the control plane, chunkservers and gateways
// maintain a session with the metadata leader, which sends its own requests over the same
// connection.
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

// maxPending bounds the requests in progress on one connection. maxPendingBytes bounds their
// payloads and, separately, the unsent replies. Reading pauses while any bound is exceeded.
const (
	maxPending      = 1024
	maxPendingBytes = 64 << 20
)

// Handler handles the incoming requests of a connection.
type Handler interface {
	// Handle is called for each request and one-way message, one at a time in arrival order. Work
	// that may block belongs in Request.Go.
	Handle(*Request)
	// Closed is called once, after the last Handle has returned.
	Closed(*Conn, error)
}

// RejectAll is a Handler that rejects every request. It serves connection ends that expect none, and
// other Handlers delegate unknown kinds to it.
type RejectAll struct{}

// Handle rejects the request with chunk.ErrInvalid.
func (RejectAll) Handle(r *Request) {
	r.Refuse(fmt.Errorf("%w: unsupported request kind %d", chunk.ErrInvalid, r.Kind))
}

// Closed does nothing.
func (RejectAll) Closed(*Conn, error) {}

// Conn is one end of a connection. Both ends may make requests.
type Conn struct {
	nc      net.Conn
	in      *reader
	handler Handler
	out     outbox
	ctx     context.Context // canceled when the connection ends
	cancel  context.CancelCauseFunc
	done    sync.WaitGroup
	twin    *Conn // the other end, if it is in this process; see Shortcut

	detaches bool // see Detaches

	handling sync.Mutex // held while calling the handler

	mu            sync.Mutex
	calls         map[uint64]call // nil once closed
	lastID        uint64
	pending       int // incoming requests in progress
	bytes         int // of their payloads
	drained       sync.Cond
	scanScheduled bool // a look is scheduled

	waiters sync.Pool // per connection, because a channel cannot pass between synctest bubbles
}

// call is an outgoing request awaiting its reply.
type call struct {
	done func(payload []byte, err error)

	// For calls made by StartLater: when they expire, and the frame that references their data.
	ctx   context.Context
	until time.Time
	frame uint64
}

// newConn wraps nc, which so far must have been read only through in. The caller must call start.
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
		c.handling.Lock() // excludes handOver
		defer c.handling.Unlock()
		c.handler.Closed(c, context.Cause(c.ctx))
	})
}

// Close ends the connection and waits for all its goroutines. It must not be called from a Handler.
func (c *Conn) Close() {
	c.fail(chunk.ErrStopped)
	c.done.Wait()
}

// Done is closed when the connection has ended, for whatever reason.
func (c *Conn) Done() <-chan struct{} { return c.ctx.Done() }

// Host returns the peer's IP address, or "" for a connection that is not TCP.
func (c *Conn) Host() string {
	if at, ok := c.nc.RemoteAddr().(*net.TCPAddr); ok {
		return at.IP.String()
	}
	return ""
}

// Err returns the reason why the connection ended, or nil while it is open.
func (c *Conn) Err() error { return context.Cause(c.ctx) }

// fail ends the connection with err, without waiting for its goroutines.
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
	c.out.await(math.MaxUint64) // until no call's data is referenced
	for _, call := range calls {
		call.done(nil, fmt.Errorf("%w: connection lost: %w", ErrUnavailable, err))
	}
}

// Start sends a request. It calls done exactly once, possibly before returning, with the reply's
// payload or an error. done must not block. After an error that wraps ErrUnavailable, the request
// may or may not have been executed. head is copied; data must not change until done is called.
func (c *Conn) Start(kind Kind, head, data []byte, done func(payload []byte, err error)) {
	c.begin(kind, head, data, call{done: done})
	c.send()
}

// send flushes the queued requests.
func (c *Conn) send() {
	c.out.send()
	if c.twin != nil {
		turn.End() // its handler may have deferred a read
	}
}

// StartLater is like Start, but the request is flushed by the next turn.End. It fails within
// expiryScanPeriod after ctx is canceled or timeout expires.
func (c *Conn) StartLater(ctx context.Context, timeout time.Duration, kind Kind, head, data []byte, done func(payload []byte, err error)) {
	c.begin(kind, head, data, call{done: done, ctx: ctx, until: time.Now().Add(timeout)})
	turn.Later(&c.out.later)
}

// begin queues a request. The caller must flush it, now or through out.later.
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
		call.frame = c.out.enqueue(h, head, part{data: data}) // if the outbox is closed, fail calls done
	}
	c.calls[h.id] = call
	if call.ctx != nil && !c.scanScheduled {
		c.scanScheduled = true
		time.AfterFunc(expiryScanPeriod, c.expireCalls)
	}
	c.mu.Unlock()
	if short && !c.handOver(h.id, head) {
		c.out.enqueue(h, head, part{})
	}
	return h.id, call.frame
}

// expiryScanPeriod is the interval between scans for expired calls. A timer per call would cost more than
// sending the request.
const expiryScanPeriod = 100 * time.Millisecond

// expireCalls fails expired calls, and reschedules itself while others can still expire.
func (c *Conn) expireCalls() {
	var over []call
	now := time.Now()
	c.mu.Lock()
	c.scanScheduled = false
	for id, call := range c.calls {
		switch {
		case call.ctx == nil:
		case call.ctx.Err() != nil || now.After(call.until):
			over = append(over, call)
			delete(c.calls, id)
		case !c.scanScheduled:
			c.scanScheduled = true
			time.AfterFunc(expiryScanPeriod, c.expireCalls)
		}
	}
	c.mu.Unlock()
	for _, call := range over {
		c.out.await(call.frame)
		call.done(nil, c.silent(cmp.Or(call.ctx.Err(), context.DeadlineExceeded)))
	}
	turn.End()
}

// silent returns the error for a call that got no reply in time.
func (c *Conn) silent(why error) error {
	return fmt.Errorf("%w: no reply from %v: %w", ErrUnavailable, c.nc.RemoteAddr(), why)
}

// Call sends a request and waits for its reply, or until ctx is canceled. data is no longer
// referenced when it returns.
func (c *Conn) Call(ctx context.Context, kind Kind, head, data []byte) ([]byte, error) {
	return c.Try(ctx, math.MaxInt64, kind, head, data)
}

// Try is like Call, but fails after timeout.
func (c *Conn) Try(ctx context.Context, timeout time.Duration, kind Kind, head, data []byte) ([]byte, error) {
	w := c.newWaiter()
	w.timer.Reset(timeout)
	id, frame := c.begin(kind, head, data, call{done: w.done})
	c.send()
	var why error
	select {
	case r := <-w.replied:
		w.timer.Stop()
		c.waiters.Put(w) // not after a timeout, when done may still be called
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

// waiter is the state of a blocked Call. Values are pooled.
type waiter struct {
	replied chan reply
	done    func([]byte, error)
	timer   *time.Timer
}

type reply struct {
	payload []byte
	err     error
}

// newWaiter returns an idle waiter.
func (c *Conn) newWaiter() *waiter {
	if w, ok := c.waiters.Get().(*waiter); ok {
		return w
	}
	w := &waiter{replied: make(chan reply, 1), timer: time.NewTimer(math.MaxInt64)}
	w.done = func(p []byte, err error) { w.replied <- reply{p, err} }
	return w
}

// Tell sends a one-way message. head is copied; data must never change again. The message is lost
// if the connection fails.
func (c *Conn) Tell(kind Kind, head, data []byte) {
	c.out.enqueue(header{kind: kind, flags: flagOneWay}, head, part{data: data})
	c.out.send()
}

// TellLater queues a replication message, which the next turn.End flushes. The message is lost if
// the connection fails.
func (c *Conn) TellLater(m *replica.Message) {
	c.out.enqueueWith(header{kind: KindReplica, flags: flagOneWay}, func(b []byte) []byte { return appendMessage(b, m) }, messageData(m))
	turn.Later(&c.out.later)
}

// read dispatches incoming frames until the connection ends.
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
	case done == nil: // the call has timed out
	case h.code == codeOK:
		done(payload, nil)
	default:
		done(nil, errorOf(h.code, payload))
	}
}

// admit waits until a request of n bytes is within the bounds, and counts it. It returns false if
// the connection has ended.
func (c *Conn) admit(n int) bool {
	c.out.drain(maxPendingBytes)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.full(n) {
		c.mu.Unlock()
		turn.End() // flush first: a peer cannot reply to unsent messages
		c.mu.Lock()
	}
	for c.full(n) {
		c.drained.Wait()
	}
	return c.countIn(n)
}

// tryAdmit is like admit, but returns false instead of waiting.
func (c *Conn) tryAdmit(n int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.full(n) && c.countIn(n)
}

// full reports whether a request of n bytes has to wait. mu must be held.
func (c *Conn) full(n int) bool {
	return c.calls != nil && c.pending > 0 && (c.pending >= maxPending || c.bytes+n > maxPendingBytes)
}

// countIn counts a request of n bytes, unless the connection has ended. mu must be held.
func (c *Conn) countIn(n int) bool {
	if c.calls == nil {
		return false
	}
	c.pending++
	c.bytes += n
	return true
}
