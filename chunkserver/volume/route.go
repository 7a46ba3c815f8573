package volume

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
)

// chunkRequest is a request about one chunk. It is sent to the primary of the chunk's copyset
// and retried until it gets a final reply, or its context or the attachment ends. Each attempt
// uses the newest stamp, because a request that was overtaken by a change with a higher
// sequence number is fenced like that of a replaced writer.
type chunkRequest struct {
	volume *Volume
	kind   wire.Kind
	index  uint32    // of the chunk
	off, n uint32    // range of a read or extents request
	op     *chunk.Op // for wire.KindSubmit; the token is added on each attempt

	// unknown is set while a write is in doubt and the volume is still attached; see doubt.go.
	unknown bool
	// remote is set once a local attempt has failed; see local.go.
	remote bool
	// retried is set once an attempt has failed.
	retried bool

	pause, timeout sleep.Backoff

	// State of the latest attempt.
	sent     bool // to a chunkserver that may apply it
	now      wire.Stamp
	known    *wire.Map
	copyset  chunk.CopysetID
	epoch    chunk.Epoch
	local    bool   // sent to a secondary in this process
	diverted bool   // sent to the primary instead; see balance.go
	source   string // address of the chunkserver
	head     []byte
}

// newRequest returns a request that has not been sent yet.
func (v *Volume) newRequest(kind wire.Kind, index, off, n uint32, op *chunk.Op) chunkRequest {
	return chunkRequest{
		volume: v, kind: kind, index: index, off: off, n: n, op: op,
		// There is no notification when a new primary is ready, so the pause adds to failover
		// latency. But each attempt carries all data, so during a long outage the pause grows
		// slowly from 100 ms to 1 s.
		pause:   sleep.Backoff{Min: 5 * time.Millisecond, Max: 100 * time.Millisecond},
		timeout: v.session.timeout,
	}
}

// run sends the request and retries as needed.
func (e *chunkRequest) run(ctx context.Context) (reply []byte, err error) {
	if err := e.volume.attachment.err(); err != nil {
		return nil, err
	}
	reply, err = e.try(ctx)
	return e.retry(ctx, reply, err)
}

// retry continues after a first attempt that returned reply and err.
func (e *chunkRequest) retry(ctx context.Context, reply []byte, err error) ([]byte, error) {
	if err != nil {
		waiting := e.volume.waits.begin()
		defer waiting.end()
		waiting.add(e.copyset)
	}

	for err != nil {
		if err := e.failed(ctx, err); err != nil {
			return nil, err
		}
		if err := e.volume.attachment.err(); err != nil {
			e.unknown = false
			return nil, err
		}
		reply, err = e.try(ctx)
	}
	e.unknown = false
	e.succeeded(reply)
	return reply, nil
}

func (e *chunkRequest) try(ctx context.Context) ([]byte, error) {
	s := e.volume.session
	if err := e.volume.window.Begin(ctx, e.bytes()); err != nil {
		e.sent = false
		return nil, fmt.Errorf("%w: %w", wire.ErrUnavailable, err)
	}
	defer e.leaveWindow()
	to, err := e.address()
	if err != nil {
		return nil, err
	}
	e.beginAttempt()
	defer e.endAttempt()
	if e.local || e.diverted { // the dial counts too
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, e.nextTimeout())
		defer cancel()
	}
	conn, err := s.links.connect(ctx, to)
	if err != nil {
		return nil, err
	}
	e.sent = true
	kind := e.deposit(conn)
	return conn.Try(ctx, e.nextTimeout(), kind, e.head, e.data())
}

// ready prepares the first attempt and returns the connection for start. It returns nil if
// that would block. Otherwise the attempt is in the window, and the caller must call start.
func (e *chunkRequest) ready() *wire.Conn {
	to, err := e.address()
	if err != nil || e.volume.attachment.err() != nil {
		return nil
	}
	conn := e.volume.session.links.living(to.address)
	if conn == nil || !e.volume.window.TryBegin(e.bytes()) {
		return nil
	}
	return conn
}

// start sends the first attempt at the end of the caller's turn (see package turn). done
// receives the result and then owns the request. It must not block, so after an error it must
// call retry in another goroutine. It must first call endAttempt and leaveWindow.
func (e *chunkRequest) start(ctx context.Context, conn *wire.Conn, done func(reply []byte, err error)) {
	e.sent = true
	kind := e.deposit(conn)
	e.beginAttempt()
	conn.StartLater(ctx, e.nextTimeout(), kind, e.head, e.data(), done)
}

// nextTimeout returns the timeout of the attempt that is being sent.
func (e *chunkRequest) nextTimeout() time.Duration {
	switch {
	case e.local:
		return e.volume.session.localTimeout
	case e.diverted:
		return e.volume.session.divertTimeout
	}
	return e.timeout.Next()
}

func (e *chunkRequest) data() []byte {
	if e.op == nil {
		return nil
	}
	return e.op.Data
}

// copysets returns the range that stores the volume.
func (v *Volume) copysets(m *wire.Map) chunk.CopysetRange {
	return v.volume.Range.OrFirst(len(m.Copysets))
}

// address prepares an attempt, and returns where to send it.
func (e *chunkRequest) address() (to endpoint, err error) {
	v := e.volume
	e.sent, e.local, e.diverted = false, false, false
	e.now, e.known = v.attachment.now(), v.session.mapCache.newest.Load()
	e.copyset = v.copysets(e.known).Locate(v.volume.Root, e.index)
	config := routeOf(e.known, e.copyset)
	e.epoch, to = config.Epoch, endpointOf(e.known, config.Primary)
	if to.address == "" {
		return to, fmt.Errorf("%w: copyset %d has no primary", chunk.ErrNotReady, e.copyset)
	}
	if e.op != nil {
		s := wire.Submit{Copyset: e.copyset, Epoch: config.Epoch, Op: *e.op}
		s.Op.Token = e.now.Token
		e.head = s.AppendHead(e.head[:0])
		return to, nil
	}
	r := wire.Read{Copyset: e.copyset, Epoch: config.Epoch, Index: e.index, Off: e.off, Len: e.n, View: e.now.View}
	held, permitted := e.localPermit()
	e.diverted = permitted && e.diverts(held.address, to.address)
	if permitted && !e.diverted {
		to, e.local = endpoint{cluster: to.cluster, address: held.address}, true
		r.Local, r.Committed = true, held.committed
	}
	e.source = to.address
	if !v.readOnly {
		r.Token = e.now.Token
	}
	e.head = r.Append(e.head[:0])
	return to, nil
}

// failed handles a failed attempt. It returns nil when the next attempt is due, or the error if
// the failure is final.
func (e *chunkRequest) failed(ctx context.Context, err error) error {
	v := e.volume
	e.retried = true
	if wrote := e.sent && e.op != nil; wrote && leavesDoubt(err) {
		e.unknown = true
	}
	switch {
	case (e.local || e.diverted) && ctx.Err() != nil:
		return fmt.Errorf("chunk %d/%d: %w: %w", v.volume.ID, e.index, ctx.Err(), err)
	case e.local:
		e.failedLocally(err)
		return nil
	case errors.Is(err, chunk.ErrFenced):
		v.attachment.fenced(e.now.Token, err)
		return nil
	case e.diverted:
		v.session.balancer.avoid(e.source)
		v.session.missed(err)
		return nil
	case errors.Is(err, chunk.ErrNoSpace) && e.unknown:
		if e.settle(ctx) {
			return err
		}
		v.refused() // the write must not fail while an earlier attempt can take effect
	case !transient(err):
		return err
	}
	v.session.missed(err)
	d := e.pause.Next()
	if d == e.pause.Max {
		e.pause.Max = min(d+d/20, time.Second)
	}
	v.session.awaitMap(ctx, v.attachment, e.known, e.copyset, d)
	if ctx.Err() != nil {
		return fmt.Errorf("chunk %d/%d: %w: %w", v.volume.ID, e.index, ctx.Err(), err)
	}
	return nil
}

// missed counts a failed attempt, and updates the map if the rejection names a new primary.
func (s *Session) missed(refusal error) {
	if next, ok := wire.SuccessorOf(refusal); ok && s.mapCache.correct(next) {
		s.leaveOthers()
	}
	s.retries.Add(1)
}

// transient reports whether a primary's rejection, or a failure to reach it, should be retried.
func transient(err error) bool {
	for _, t := range []error{wire.ErrUnavailable, chunk.ErrStaleEpoch, chunk.ErrNotReady, chunk.ErrStopped} {
		if errors.Is(err, t) {
			return true
		}
	}
	return false
}

// awaitMap waits at most d for a map in which the copyset's epoch differs from that in m.
func (s *Session) awaitMap(ctx context.Context, a *attachment, m *wire.Map, id chunk.CopysetID, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	s.mapCache.reread(s.ctx, &s.run)
	for {
		changed := s.mapCache.changed()
		if routeOf(s.mapCache.newest.Load(), id).Epoch != routeOf(m, id).Epoch {
			return
		}
		select {
		case <-changed:
		case <-timer.C:
			return
		case <-ctx.Done():
			return
		case <-a.life.Done():
			return
		}
	}
}

// learn installs a map that the leader has pushed.
func (s *Session) learn(next wire.Map) error {
	if _, err := s.mapCache.take(next); err != nil {
		return fmt.Errorf("update the map of copysets: %w", err)
	}
	s.leaveOthers()
	return nil
}

// leaveOthers closes the connections to chunkservers that are no longer primaries. Their
// pending requests are retried elsewhere.
func (s *Session) leaveOthers() {
	m := s.mapCache.newest.Load()
	primaries := make(map[string]bool)
	for _, c := range m.Copysets {
		primaries[m.Peers[c.Primary]] = true
	}
	for _, r := range m.Added {
		primaries[m.Peers[r.Primary]] = true
	}
	s.links.retain(primaries)
	s.balancer.forgetIdle()
}
