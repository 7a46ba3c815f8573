package chunkserver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/margin"
	"github.com/localsnap/localsnap/chunkserver/internal/relay"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// clientCalls handles client requests on the data plane.
type clientCalls struct {
	s      *Server
	reader *store.Reader
}

func (h clientCalls) Closed(*wire.Conn, error) { h.reader.Close() }

func (h clientCalls) Handle(r *wire.Request) {
	switch r.Kind {
	case wire.KindSubmit, wire.KindDeposited:
		h.s.submit(r, chunk.OpWrite, chunk.OpZero)
	case wire.KindRead:
		if q := h.s.newReadRequest(r, chunk.MaxOp); q != nil {
			q.start(h.reader)
		}
	case wire.KindExtents:
		if q := h.s.newReadRequest(r, chunk.Size); q != nil {
			q.readAsync(q.extents)
		}
	case wire.KindBarrier:
		h.s.barrier(r)
	case wire.KindTrimQuery:
		h.s.queryTrim(r)
	case wire.KindDiff:
		h.s.diff(r)
	case wire.KindDemand:
		wire.Answer(r, func(_ context.Context, d wire.Demand) (wire.Rival, error) {
			return h.s.board.Exchange(time.Now(), d), nil
		})
	default:
		wire.RejectAll{}.Handle(r)
	}
}

// targetCopyset returns the copyset that a request is for. If err is set or the copyset is unknown, it
// rejects the request and returns nil.
func (s *Server) targetCopyset(r *wire.Request, id chunk.CopysetID, err error) *copyset {
	c := s.known(id)
	if err == nil && c == nil {
		err = chunk.ErrNotReady
	}
	if err != nil {
		r.Refuse(err)
		return nil
	}
	return c
}

// submit passes an operation of one of the given kinds to its copyset. It does so synchronously,
// which preserves arrival order, and blocks while the store's queue is full.
func (s *Server) submit(r *wire.Request, kinds ...chunk.OpKind) {
	req, err := r.Submit()
	if err == nil && !slices.Contains(kinds, req.Op.Kind) {
		err = fmt.Errorf("%w: the caller may not submit a %v operation", chunk.ErrInvalid, req.Op.Kind)
	}
	c := s.targetCopyset(r, req.Copyset, cmp.Or(err, s.flattenings.refuse(&req.Op), checkFlattenViews(&req.Op)))
	if c == nil {
		return
	}
	loan, err := c.admit(req.Epoch, &req.Op)
	if err != nil {
		r.Refuse(cmp.Or(c.check(req.Epoch), err)) // redirect the client if this is not the primary
		return
	}
	if r.Kind == wire.KindDeposited {
		id, _ := r.PayloadID()
		relay.MarkDeposited(&req.Op, id)
	}
	w, _ := submissions.Get().(*submission)
	if w == nil {
		w = new(submission)
		w.answer = w.answered
	}
	w.r, w.c, w.began, w.bytes = r, c, time.Now(), len(req.Op.Data)
	w.loan = loan
	w.client = isClientWrite(&req.Op)
	c.submitLater(replica.Submit{Epoch: req.Epoch, Op: req.Op}, w.answer)
}

// barrier replies without an error if no earlier write to a range can still take effect.
func (s *Server) barrier(r *wire.Request) {
	req, err := wire.ParseRead(r.Payload, chunk.Size)
	c := s.targetCopyset(r, req.Copyset, err)
	if c == nil {
		return
	}
	view, err := s.views.parse(req.View)
	if err == nil {
		err = c.barrier(req.Epoch, chunk.Ref{Volume: view.Volume(), Index: req.Index}, req.Off, req.Len)
	}
	if err != nil {
		r.Refuse(err)
		return
	}
	r.Reply(nil, nil)
}

// submission is an operation awaiting its reply. Values are pooled.
type submission struct {
	r      *wire.Request
	c      *copyset
	began  time.Time
	bytes  int
	loan   margin.Loan
	client bool                // counts as client traffic
	answer func(replica.Reply) // the method value answered, allocated once
}

var submissions sync.Pool

func (w *submission) answered(reply replica.Reply) {
	s := w.c.server
	s.endLoan(w.loan, reply.Err)
	if reply.Err != nil {
		w.r.Refuse(w.c.refusal(reply.Err))
	} else {
		if w.client {
			s.writes.Since(w.began)
			s.clients.Write(w.bytes)
		}
		w.r.ReplyCommitted(w.c.committed)
	}
	*w = submission{answer: w.answer}
	submissions.Put(w)
}
