package chunkserver

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A readRequest is a read or extents request in flight. Values are pooled.
type readRequest struct {
	wire.Read
	r      *wire.Request
	c      *copyset
	view   *chunk.View
	ref    chunk.Ref
	weight int64     // acquired from Server.reading
	began  time.Time // when start passed it to the store
	data   []byte    // result, withheld until committed; nil if the epoch was not served

	// Method values, allocated once.
	started func(filled bool)   // ended
	give    func(replica.Reply) // answer
}

var readRequests sync.Pool

// newReadRequest parses a request for at most limit bytes. On error it rejects the request and
// returns nil.
func (s *Server) newReadRequest(r *wire.Request, limit uint32) *readRequest {
	req, err := wire.ParseRead(r.Payload, limit)
	c := s.targetCopyset(r, req.Copyset, err)
	if c == nil {
		return nil
	}
	view, err := s.views.parse(req.View)
	if err != nil {
		r.Refuse(err)
		return nil
	}
	q, _ := readRequests.Get().(*readRequest)
	if q == nil {
		q = new(readRequest)
		q.started, q.give = q.ended, q.answer
	}
	q.Read, q.r, q.c, q.view = req, r, c, view
	q.ref, q.weight = chunk.Ref{Volume: view.Volume(), Index: req.Index}, int64(min(req.Len, chunk.MaxOp))
	return q
}

// served reports whether this is the primary in the requested epoch or, for a local read, an in-sync
// secondary. If not, the core rejects the request with the exact reason.
func (q *readRequest) served() bool {
	if q.Local {
		return q.c.following.Load() == uint64(q.Epoch)
	}
	return q.c.serving.Load() == uint64(q.Epoch)
}

// Follows reports whether this chunkserver is an in-sync secondary of a copyset in the given epoch, so
// that a gateway in the same process can read from it.
func (s *Server) Follows(id chunk.CopysetID, epoch chunk.Epoch) bool {
	c := s.known(id)
	return c != nil && epoch != 0 && c.following.Load() == uint64(epoch)
}

// start reads on the connection's goroutine if possible. A handoff to another goroutine would take
// longer than a small read.
func (q *readRequest) start(reader *store.Reader) {
	if !q.served() || !q.c.server.reading.TryAcquire(q.weight) {
		q.readAsync(q.blocks)
		return
	}
	began, ok := q.c.server.disk.TryRead()
	if !ok {
		q.c.server.reading.Release(q.weight)
		q.readAsync(q.blocks)
		return
	}
	q.began, q.data = began, buffer.Take(int(q.Len))
	reader.Start(q.view, q.ref, q.data, q.Off, q.started)
}

// ended completes a read begun by start. Work that may block moves to another goroutine.
func (q *readRequest) ended(filled bool) {
	q.c.server.disk.EndRead(q.began, int(q.Len))
	switch {
	case !filled:
		buffer.Give(q.data)
		q.data = nil
		q.c.server.reading.Release(q.weight)
		q.readAsync(q.blocks)
	case q.c.mu.TryLock():
		q.releaseLocked()
	default:
		q.r.Go(func(context.Context) { q.release() })
	}
}

// readAsync calls read, which fills data, in a new goroutine.
func (q *readRequest) readAsync(read func() error) {
	q.r.Go(func(ctx context.Context) {
		s := q.c.server
		if err := s.reading.Acquire(ctx, q.weight); err != nil {
			q.r.Refuse(err)
			return
		}
		if q.served() {
			if err := s.withRepair(ctx, read); err != nil {
				s.reading.Release(q.weight)
				q.r.Refuse(err)
				return
			}
		}
		q.release()
	})
}

func (q *readRequest) blocks() error {
	began := q.c.server.disk.StartRead()
	defer q.c.server.disk.EndRead(began, int(q.Len))
	q.data = buffer.Take(int(q.Len))
	return q.c.server.store.ReadAt(q.view, q.ref, q.data, q.Off)
}

func (q *readRequest) extents() error {
	found, err := q.c.server.store.Extents(q.view, q.ref, q.Off, q.Len)
	if err != nil {
		return err
	}
	extents := make([]wire.Extent, len(found))
	for i, e := range found {
		extents[i] = wire.Extent{Len: e.Len, Data: e.Data}
	}
	q.data = wire.AppendExtents(nil, extents)
	return nil
}

// release replies once the core confirms that the data is committed.
func (q *readRequest) release() {
	q.c.mu.Lock()
	q.releaseLocked()
}

// releaseLocked is release for a caller that holds the copyset's lock, which it unlocks.
func (q *readRequest) releaseLocked() {
	c := q.c
	defer c.mu.Unlock()
	if q.Committed > c.committed && c.halted == nil {
		c.execute(c.core.Step(replica.Committed{Epoch: q.Epoch, LSN: q.Committed}))
	}
	ticket, ok := c.expect(q.give)
	if !ok {
		return
	}
	read := replica.Read{Ticket: ticket, Epoch: q.Epoch, Token: q.Token, Ref: q.ref, Off: q.Off, Len: q.Len, View: q.view}
	if q.Local {
		c.execute(c.core.Step(replica.LocalRead(read)))
	} else {
		c.execute(c.core.Step(read))
	}
}

// answer sends the reply and releases the request's share of Server.reading.
func (q *readRequest) answer(reply replica.Reply) {
	s := q.c.server
	s.reading.Release(q.weight)
	switch {
	case reply.Err != nil:
		q.r.Refuse(q.c.refusal(reply.Err))
	case q.data == nil: // the epoch was not yet served at the time of the read
		q.r.Refuse(chunk.ErrNotReady)
	case q.r.Kind != wire.KindRead:
		q.r.Reply(nil, q.data)
	default:
		s.clients.Read(len(q.data))
		q.r.ReplyLater(q.data)
	}
	*q = readRequest{started: q.started, give: q.give}
	readRequests.Put(q)
}

// maxViews bounds the view cache.
const maxViews = 4096

// views caches parsed views, because reads use the same few repeatedly. The zero value is an empty
// cache.
type views struct {
	mu    sync.RWMutex
	known map[string]*chunk.View // by encoding
}

// parse decodes b, which must contain exactly one view.
func (v *views) parse(b []byte) (*chunk.View, error) {
	v.mu.RLock()
	view := v.known[string(b)]
	v.mu.RUnlock()
	if view != nil {
		return view, nil
	}
	view, rest, err := chunk.ParseView(b)
	if err != nil {
		return nil, err
	}
	if len(rest) > 0 {
		return nil, fmt.Errorf("%w: %d trailing bytes after a view", chunk.ErrInvalid, len(rest))
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if len(v.known) >= maxViews || v.known == nil {
		v.known = make(map[string]*chunk.View)
	}
	v.known[view.Key()] = view
	return view, nil
}
