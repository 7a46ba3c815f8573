package nbd

import (
	"context"
	"encoding/binary"
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A drive writes an aligned part (chunk.PartSize) once, and anything smaller twice. Guests and ZFS
// send large writes as 64 or 128 KiB requests, so the reader joins adjacent writes that the client has
// queued together into a run, which the device sees as one write.
//
// The reader extends a run if more input has already arrived. A socket's buffer may be too small for all
// of that request, so the rest may take a moment. If it takes longer than joinTimeout, the run starts
// without it.
//
// The reader waits for the client to issue another request only in a stream: the previous writes were
// joined, and this one continues them. A client with one request in flight therefore never waits.
//
// Joining changes no guarantee. NBD does not order the requests in flight, and those of a run do not
// overlap. Each request keeps its own flags, error and reply.

const (
	// minJoin is the smallest write that is joined, in bytes. Smaller ones rarely add up to a part,
	// and do not pay for the search for a neighbor.
	minJoin = 32 << 10

	defaultJoinTimeout = 2 * time.Millisecond

	// A write of a stream waits for its neighbor for 1/streamWaitShare of the time that a run takes, and
	// for at most maxStreamWait. That bounds the delay of the stream's last write on any drive.
	streamWaitShare = 4
	maxStreamWait   = 10 * time.Millisecond
)

// writeStream describes a connection's latest run of several writes.
type writeStream struct {
	end  uint64       // offset after the run; only the reader uses it
	took atomic.Int64 // time.Duration of the last run that has completed
}

// wait returns how long a run that starts at offset may wait for requests that have not begun to arrive.
func (s *writeStream) wait(offset uint64) time.Duration {
	if offset != s.end || offset%chunk.PartSize != 0 {
		return 0
	}
	return min(time.Duration(s.took.Load())/streamWaitShare, maxStreamWait)
}

// end returns the offset after the request's range.
func (r *request) end() uint64 { return r.offset + uint64(r.length) }

// joinable reports whether a request that has been received may be part of a run.
func (r *request) joinable() bool {
	return r.command == cmdWrite && r.length >= minJoin && r.data != nil
}

// dispatchRun receives the writes that continue first, and dispatches them all. A run ends with the
// first write that ends at a part boundary, and has at most chunk.MaxOp bytes.
func (t *transmission) dispatchRun(ctx context.Context, first *request) error {
	began, wait := time.Now(), t.stream.wait(first.offset)
	last := first
	for last.end()%chunk.PartSize != 0 {
		timeout := wait
		if t.inputArrived() {
			timeout = max(wait, t.joinTimeout)
		}
		if timeout == 0 {
			break
		}
		start, end := first.offset, last.end()
		// Unless Stop succeeds, the timer's goroutine owns the run.
		timer := time.AfterFunc(timeout-time.Since(began), func() { t.serve(first) })
		next, err := t.receiveNeighbor(ctx, end, chunk.MaxOp-min(end-start, chunk.MaxOp))
		held := timer.Stop()
		if held && next != nil && next.joinable() {
			last.neighbor, last = next, next
			t.stream.end = last.end()
			continue
		}
		if held {
			t.dispatch(first)
		}
		if next != nil {
			t.dispatch(next)
		}
		return err
	}
	t.dispatch(first)
	return nil
}

// inputArrived reports whether the client has sent bytes that have not been parsed.
func (t *transmission) inputArrived() bool {
	if tunnel, ok := t.conn.(interface{ Readable() bool }); ok && tunnel.Readable() {
		return true
	}
	return t.in.Buffered() > 0 || t.replies.socket != nil && t.replies.socket.Readable()
}

// receiveNeighbor receives the next request if it writes minJoin to limit bytes at offset. Otherwise it
// consumes nothing and returns nil.
func (t *transmission) receiveNeighbor(ctx context.Context, offset, limit uint64) (*request, error) {
	raw, err := t.peek()
	if err != nil {
		return nil, err
	}
	length := uint64(binary.BigEndian.Uint32(raw[24:]))
	if binary.BigEndian.Uint16(raw[6:]) != cmdWrite || binary.BigEndian.Uint64(raw[16:]) != offset || length < minJoin || length > limit {
		return nil, nil
	}
	return t.receive(ctx)
}

// serveRun executes a run and sends its replies. They go out together, so that the client issues its
// next requests together.
func (t *transmission) serveRun(first *request) {
	var run []*request
	for r := first; r != nil; r = r.neighbor {
		run = append(run, r)
	}
	if t.reserveJoined(run) {
		began := time.Now()
		t.writeJoined(run)
		t.stream.took.Store(int64(time.Since(began)))
	} else {
		executeApart(run, t.execute)
	}
	for _, r := range run {
		t.conclude(r, r.refusal)
	}
	t.replies.send()
}

// reserveJoined extends the memory of a run to that of one buffer for all its data, if the budget has it.
func (t *transmission) reserveJoined(run []*request) bool {
	missing := int64(buffer.Size(int(run[len(run)-1].end() - run[0].offset)))
	for _, r := range run {
		missing = max(0, missing-r.room)
	}
	if !t.budget.extend(missing) {
		return false
	}
	run[0].room += missing
	return true
}

// writeJoined takes the data from the requests of a run and executes them with one write. If that fails,
// it repeats each write by itself, so that a request fails only for its own reasons.
func (t *transmission) writeJoined(run []*request) {
	start, end := run[0].offset, run[len(run)-1].end()
	joined := buffer.Take(int(end - start))
	defer buffer.Give(joined)
	for _, r := range run {
		copy(joined[r.offset-start:], r.data)
		buffer.Give(r.data)
		r.data = nil
	}
	if err := t.device.WriteAt(t.contextOf(run[0]), joined, int64(start)); err != nil {
		executeApart(run, func(r *request) error {
			return t.device.WriteAt(t.requests, joined[r.offset-start:][:r.length], int64(r.offset))
		})
	}
	for _, r := range run {
		if r.refusal == nil {
			r.refusal = t.execute(r) // flushes, if the request asks for that
		}
	}
}

// executeApart calls do for each request of a run, and records its error. The calls run in parallel,
// because a device may take seconds to fail each of them.
func executeApart(run []*request, do func(*request) error) {
	var calls sync.WaitGroup
	for _, r := range run {
		calls.Go(func() { r.refusal = do(r) })
	}
	calls.Wait()
}
