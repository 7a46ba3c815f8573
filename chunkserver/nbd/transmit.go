package nbd

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/latency"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

// transmission is a connection's second phase. One goroutine reads requests and starts those that
// a Prompt can accept without blocking. Every other request occupies a worker goroutine until
// its reply is queued.
type transmission struct {
	session
	prompt  Prompt // the device, if it implements Prompt
	log     *slog.Logger
	replies replies
	stream  writeStream

	drain, joinTimeout time.Duration

	requests context.Context // shared by all requests; ends with the drain timeout
	next     chan *request   // hands requests to idle workers
	workers  sync.WaitGroup  // counts workers and in-flight requests
	failures atomic.Int64    // requests that failed with an I/O error
}

// errDrained is the cause with which requests are aborted.
var errDrained = errors.New("connection ended and the drain timeout expired")

func newTransmission(chosen session, limits *Server, log *slog.Logger) *transmission {
	t := &transmission{
		session: chosen,
		log:     log,
		next:    make(chan *request),

		drain:       limits.DrainTimeout,
		joinTimeout: limits.joinTimeout,
	}
	t.prompt, _ = chosen.device.(Prompt)
	t.budget.device, _ = chosen.device.(thinDevice)
	t.replies.init(chosen.conn, t.release, t.workers.Go)
	t.replies.aborted = t.aborted
	return t
}

// run serves requests until the connection ends, and waits for all of them. It returns nil
// after DISC.
func (t *transmission) run(ctx context.Context) error {
	requests, cutOff := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cutOff(nil)
	t.requests = requests

	var timer *time.Timer
	drain := sync.OnceFunc(func() {
		t.conn.SetReadDeadline(longAgo)
		t.conn.SetWriteDeadline(time.Now().Add(t.drain))
		timer = time.AfterFunc(t.drain, func() { cutOff(errDrained) })
	})
	stop := context.AfterFunc(ctx, drain)
	defer stop()

	life := t.device.Life()
	stopEnd := context.AfterFunc(life, func() { t.conn.Close(); cutOff(context.Cause(life)) })
	defer stopEnd()

	err := t.read(ctx)
	drain()
	defer timer.Stop()
	close(t.next)
	t.workers.Wait()
	if n := t.failures.Load(); n > 1 {
		t.log.Warn("nbd: requests failed", "count", n)
	}
	if life.Err() != nil {
		return fmt.Errorf("the export is lost: %w", context.Cause(life))
	}
	if failed := t.replies.err; failed != nil {
		return fmt.Errorf("send replies: %w", failed)
	}
	return err
}

// read hands requests to workers until DISC, the end of ctx, or an error.
func (t *transmission) read(ctx context.Context) error {
	for ctx.Err() == nil {
		r, err := t.receive(ctx)
		if err != nil {
			return err
		}
		if r.command == cmdDisc {
			t.release(r)
			return nil
		}
		if !r.joinable() {
			t.dispatch(r)
			continue
		}
		if err := t.dispatchRun(ctx, r); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// dispatch starts a request or a run, or hands it to a worker.
func (t *transmission) dispatch(r *request) {
	if t.start(r) {
		return
	}
	select {
	case t.next <- r:
	default:
		t.workers.Go(func() { t.work(r) })
	}
}

// maxAsync is the largest request, in bytes, that the reader starts itself. Larger ones take
// long enough to be worth running in parallel.
const maxAsync = 64 << 10

// start passes a request to the Prompt, and reports whether that accepted it.
func (t *transmission) start(r *request) bool {
	if t.prompt == nil || r.refusal != nil || r.length > maxAsync || !r.whole() || r.neighbor != nil {
		return false
	}
	r.started = t
	switch r.command {
	case cmdRead:
		return t.prompt.StartRead(t.contextOf(r), int64(r.offset), int64(r.length), r.read)
	case cmdWrite:
		return t.prompt.StartWrite(t.contextOf(r), r.data, int64(r.offset), r.wrote)
	case cmdFlush:
		if durable, ok := t.device.(Durable); ok && durable.Flushed() {
			t.answer(r, nil)
			return true
		}
	}
	return false
}

// answer queues the reply to a request that was started.
func (t *transmission) answer(r *request, err error) {
	if t.conclude(r, err) {
		turn.Later(&t.replies.later)
	}
}

// work serves requests in a loop. A new goroutine per request would have to grow its stack
// every time.
func (t *transmission) work(r *request) {
	for ok := true; ok; r, ok = <-t.next {
		t.serve(r)
	}
}

// peek returns the fixed part of the next request, without consuming it.
func (t *transmission) peek() ([]byte, error) {
	raw, err := t.in.Peek(requestSize)
	if err != nil {
		if len(raw) > 0 {
			err = midMessage(err)
		}
		return nil, err
	}
	if magic := binary.BigEndian.Uint32(raw); magic != magicRequest {
		return nil, fmt.Errorf("request begins with %#x", magic)
	}
	return raw, nil
}

// receive reads a request with its data and admits it.
func (t *transmission) receive(ctx context.Context) (*request, error) {
	raw, err := t.peek()
	if err != nil {
		return nil, err
	}
	r := newRequest(raw)
	t.in.Discard(requestSize)
	r.refusal = t.check(r)

	if err := t.pace(ctx, r); err != nil {
		return nil, err
	}
	if t.commandOf(r).data && r.refusal == nil {
		r.room = int64(buffer.Size(int(r.length)))
	}
	r.room = t.budget.acquire(r.room)
	t.workers.Add(1)
	switch {
	case r.command == cmdWrite:
		err = t.receiveData(r)
	case t.isConditional(r):
		err = t.receiveHash(r)
	}
	if err != nil {
		t.release(r)
		return nil, err
	}
	return r, nil
}

// pace waits until the device's rate limit admits a request that reads or writes.
func (t *transmission) pace(ctx context.Context, r *request) error {
	paced, ok := t.device.(Paced)
	if !ok || r.refusal != nil {
		return nil
	}

	var bytes int64
	switch c := t.commandOf(r); {
	case c.data:
		bytes = int64(r.length)
	case !c.writes:
		return nil
	}

	began := time.Now()
	err := paced.Pace(ctx, bytes)
	r.delay = t.backlog.admit(began)
	return err
}

// contextOf returns the context in which the device serves a request.
func (t *transmission) contextOf(r *request) context.Context {
	if r.delay == 0 {
		return t.requests
	}
	return latency.WithDelay(t.requests, r.delay)
}

// receiveData reads the data of a WRITE, or discards it if the request is rejected.
func (t *transmission) receiveData(r *request) (err error) {
	switch {
	case r.refusal == nil && r.whole():
		r.data = buffer.Take(int(r.length))
		_, err = io.ReadFull(t.in, r.data)
	case r.refusal == nil:
		err = t.writeParts(r)
	case r.length <= maxDiscard:
		_, err = t.in.Discard(int(r.length))
	default:
		err = fmt.Errorf("write of %d bytes", r.length)
	}
	return midMessage(err)
}

// writeParts executes a WRITE that does not fit in the available memory. Meanwhile no other
// request is read or in flight.
func (t *transmission) writeParts(r *request) error {
	part := buffer.Take(int(r.room))
	defer buffer.Give(part)
	for done := 0; done < int(r.length); done += len(part) {
		part = part[:min(len(part), int(r.length)-done)]
		if _, err := io.ReadFull(t.in, part); err != nil {
			return err
		}
		if r.refusal == nil {
			r.refusal = t.device.WriteAt(t.contextOf(r), part, int64(r.offset)+int64(done))
		}
	}
	return nil
}

// command describes the valid requests of one type.
type command struct {
	name     string // empty for an unknown command
	flags    uint16 // allowed in addition to FUA
	writes   bool   // changes the device
	data     bool   // carries length bytes, in the request or in the reply
	pastEnd  error  // returned for a range beyond the device's end
	unranged bool   // has no range
}

var commands = [...]command{
	cmdRead:        {name: "read", flags: flagDF, data: true, pastEnd: ErrInvalid},
	cmdWrite:       {name: "write", writes: true, data: true, pastEnd: ErrNoSpace},
	cmdDisc:        {name: "disconnect", unranged: true},
	cmdFlush:       {name: "flush", unranged: true},
	cmdTrim:        {name: "trim", writes: true, pastEnd: ErrInvalid},
	cmdWriteZeroes: {name: "write zeroes", flags: flagNoHole | flagFastZero, writes: true, pastEnd: ErrNoSpace},
	cmdBlockStatus: {name: "block status", flags: flagReqOne, pastEnd: ErrInvalid},
}

// commandOf describes a request's type. It returns the zero value for an unknown one.
func (t *transmission) commandOf(r *request) command {
	switch {
	case int(r.command) < len(commands):
		return commands[r.command]
	case t.isConditional(r):
		return command{name: "conditional read", data: true, pastEnd: ErrInvalid}
	}
	return command{}
}

// check returns the reason to reject a request, or nil if it is valid.
func (t *transmission) check(r *request) error {
	c := t.commandOf(r)
	if r.command == cmdDisc {
		return nil // regardless of its other fields
	}
	unknown := r.flags &^ (c.flags | flagFUA)
	if !t.structured {
		unknown |= r.flags & flagDF
	}
	size := uint64(t.info.Size)
	switch {
	case c.name == "":
		return fmt.Errorf("%w: unknown command %d", ErrInvalid, r.command)
	case unknown != 0:
		return fmt.Errorf("%w: %s with flags %#x", ErrInvalid, c.name, unknown)
	case c.writes && t.info.ReadOnly:
		return ErrReadOnly
	case r.command == cmdBlockStatus && len(t.contexts) == 0:
		return fmt.Errorf("%w: no metadata context was selected", ErrInvalid)
	case c.unranged:
		return nil
	case r.length == 0:
		return fmt.Errorf("%w: %s of no bytes", ErrInvalid, c.name)
	case c.data && r.length > maxPayload, t.isConditional(r) && r.length > maxConditionalRead:
		return fmt.Errorf("%w: %s of %d bytes", ErrInvalid, c.name, r.length)
	case r.offset > size || uint64(r.length) > size-r.offset:
		return fmt.Errorf("%w: %s of %d bytes at %d of %d", c.pastEnd, c.name, r.length, r.offset, size)
	}
	return nil
}

// serve executes a request or a run, and sends the replies.
func (t *transmission) serve(r *request) {
	if r.neighbor != nil {
		t.serveRun(r)
		return
	}
	err := r.refusal
	if err == nil {
		err = t.execute(r)
	}
	if t.conclude(r, err) {
		runtime.Gosched() // lets other completed requests join the batch
		t.replies.send()
	}
}

// conclude queues the reply to a completed request. An aborted request gets none: the client
// retries it after reconnecting, but would treat an error as final.
func (t *transmission) conclude(r *request, err error) (replied bool) {
	if err != nil && t.aborted() {
		t.release(r)
		return false
	}
	if err != nil && classify(err).errno == errnoIO && t.failures.Add(1) == 1 {
		// Log only the first failure, or a broken device would flood the log.
		t.log.Warn("nbd: request failed", "command", t.commandOf(r).name,
			"offset", r.offset, "length", r.length, "err", err)
	}
	r.encodeReply(t.structured, err)
	t.replies.put(r)
	return true
}

// aborted reports whether the end of the connection or of the device has cut the requests off.
func (t *transmission) aborted() bool { return t.requests.Err() != nil || t.device.Life().Err() != nil }

// execute runs a request on the device.
func (t *transmission) execute(r *request) (err error) {
	ctx, offset, length := t.contextOf(r), int64(r.offset), int64(r.length)
	switch r.command {
	case cmdRead:
		return t.readData(ctx, r)
	case cmdConditionalRead:
		return t.readConditionally(ctx, r)
	case cmdFlush:
		return t.device.Flush(ctx)
	case cmdBlockStatus:
		return t.blockStatus(ctx, r)
	case cmdWrite:
		if r.data != nil { // otherwise writeParts or writeJoined has written it
			err = t.device.WriteAt(ctx, r.data, offset)
		}
	case cmdTrim:
		err = t.device.Discard(ctx, offset, length)
	case cmdWriteZeroes:
		err = t.device.Zero(ctx, offset, length, r.flags&flagNoHole == 0)
	}
	if err == nil && r.flags&flagFUA != 0 {
		err = t.device.Flush(ctx)
	}
	return err
}

// readData reads a request's range, or its first part if there is no memory for more.
func (t *transmission) readData(ctx context.Context, r *request) (err error) {
	offset, length := int64(r.offset), int64(r.length)
	r.data, err = t.device.Read(ctx, offset, min(length, r.room))
	if err == nil && !r.whole() {
		r.next = func(done int64) ([]byte, error) {
			return t.device.Read(ctx, offset+done, min(length-done, r.room))
		}
	}
	return err
}

// release frees a request after its reply was sent or dropped.
func (t *transmission) release(r *request) {
	t.budget.release(r.room)
	r.free()
	t.workers.Done()
}
