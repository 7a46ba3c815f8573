package chunkserver

import (
	"context"
	"fmt"
	"sync"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A question is a request to read something, until it is answered. It is used again.
type question struct {
	wire.Read
	r      *wire.Request
	c      *copyset
	view   *chunk.View
	ref    chunk.Ref
	weight int64  // what it takes of Server.reading
	data   []byte // what was read, and may not be told yet; nil if the epoch was not served

	// Made once.
	started func(filled bool)   // ended
	give    func(replica.Reply) // answer
}

var questions sync.Pool

// question takes in a request for a range of at most limit bytes. It returns nil if it has refused
// the request.
func (s *Server) question(r *wire.Request, limit uint32) *question {
	req, err := wire.ParseRead(r.Payload, limit)
	c := s.addressee(r, req.Copyset, err)
	if c == nil {
		return nil
	}
	view, err := s.views.parse(req.View)
	if err != nil {
		r.Refuse(err)
		return nil
	}
	q, _ := questions.Get().(*question)
	if q == nil {
		q = new(question)
		q.started, q.give = q.ended, q.answer
	}
	q.Read, q.r, q.c, q.view = req, r, c, view
	q.ref, q.weight = chunk.Ref{Volume: view.Volume(), Index: req.Index}, int64(min(req.Len, chunk.MaxOp))
	return q
}

// served reports whether the copyset is served in the epoch that is asked for. If it isn't the core
// knows why, and refuses the same.
func (q *question) served() bool { return q.c.serving.Load() == uint64(q.Epoch) }

// start has the connection's reader read the blocks, if it can: handing the request to a goroutine
// would take longer than a small read does.
func (q *question) start(reader *store.Reader) {
	if !q.served() || !q.c.server.reading.TryAcquire(q.weight) {
		q.goAndRead(q.blocks)
		return
	}
	q.data = buffer.Take(int(q.Len))
	reader.Start(q.view, q.ref, q.data, q.Off, q.started)
}

// ended takes in the end of what start has begun. It leaves to a goroutine what may have to wait.
func (q *question) ended(filled bool) {
	switch {
	case !filled:
		buffer.Give(q.data)
		q.data = nil
		q.c.server.reading.Release(q.weight)
		q.goAndRead(q.blocks)
	case q.c.mu.TryLock():
		q.releaseLocked()
	default:
		q.r.Go(func(context.Context) { q.release() })
	}
}

// goAndRead has a goroutine read what is asked for into data.
func (q *question) goAndRead(read func() error) {
	q.r.Go(func(ctx context.Context) {
		s := q.c.server
		if err := s.reading.Acquire(ctx, q.weight); err != nil {
			q.r.Refuse(err)
			return
		}
		if q.served() {
			if err := s.mended(ctx, read); err != nil {
				s.reading.Release(q.weight)
				q.r.Refuse(err)
				return
			}
		}
		q.release()
	})
}

func (q *question) blocks() error {
	q.data = buffer.Take(int(q.Len))
	return q.c.server.store.ReadAt(q.view, q.ref, q.data, q.Off)
}

func (q *question) extents() error {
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

// release has the question answered when the core says that what was read will not vanish.
func (q *question) release() {
	q.c.mu.Lock()
	q.releaseLocked()
}

// releaseLocked is release for a caller that holds the copyset's lock, which it unlocks.
func (q *question) releaseLocked() {
	c := q.c
	defer c.mu.Unlock()
	if ticket, ok := c.expect(q.give); ok {
		c.carryOut(c.core.Step(replica.Read{Ticket: ticket, Epoch: q.Epoch, Token: q.Token, Ref: q.ref, Off: q.Off, Len: q.Len}))
	}
}

// answer answers, and gives back the question's room in reading.
func (q *question) answer(reply replica.Reply) {
	s := q.c.server
	s.reading.Release(q.weight)
	switch {
	case reply.Err != nil:
		q.r.Refuse(q.c.refusal(reply.Err))
	case q.data == nil: // the epoch has been served only since
		q.r.Refuse(chunk.ErrNotReady)
	case q.r.Kind != wire.KindRead:
		q.r.Reply(nil, q.data)
	default:
		s.clients.Read(len(q.data))
		q.r.ReplyLater(q.data)
	}
	*q = question{started: q.started, give: q.give}
	questions.Put(q)
}

// maxViews bounds the views that are remembered.
const maxViews = 4096

// views remembers the views that were asked for, as reads name the same ones
// over and over. The zero value is empty.
type views struct {
	mu    sync.RWMutex
	known map[string]*chunk.View // by encoding
}

// parse returns the view that fills b.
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
		return nil, fmt.Errorf("%w: %d bytes behind a view", chunk.ErrInvalid, len(rest))
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if len(v.known) >= maxViews || v.known == nil {
		v.known = make(map[string]*chunk.View)
	}
	v.known[view.Key()] = view
	return view, nil
}
