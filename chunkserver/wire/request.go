package wire

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

// Request is something that the peer asked or told. It, and its payload, are there until Handle has
// returned, all work of Go is done, and it is answered if it is to be. Then they are used again.
type Request struct {
	Kind    Kind
	Payload []byte

	conn   *Conn
	caller *Conn // that has handed it over; nil if it was sent
	id     uint64
	oneWay bool
	shared *buffer.Shared // what Payload lies in; nil if there is none
	users  atomic.Int32   // who may still refer to the request
}

var requests = sync.Pool{New: func() any { return new(Request) }}

// newRequest returns a request that is admitted. The caller must leave it when it has been handled.
func (c *Conn) newRequest(h header, payload []byte, shared *buffer.Shared) *Request {
	r := requests.Get().(*Request)
	r.Kind, r.Payload, r.shared = h.kind, payload, shared
	r.conn, r.id, r.oneWay = c, h.id, h.flags&flagOneWay != 0
	r.users.Store(1)
	if !r.oneWay {
		r.users.Add(1) // who answers
	}
	return r
}

// leave is what each user of the request does last.
func (r *Request) leave() {
	switch left := r.users.Add(-1); {
	case left > 0:
		return
	case left < 0:
		panic("wire: a request is answered twice")
	}
	if r.shared != nil {
		r.shared.Unpin()
	}
	r.Payload, r.shared, r.conn, r.caller = nil, nil, nil, nil
	requests.Put(r)
}

// Conn is the connection that the request came on.
func (r *Request) Conn() *Conn { return r.conn }

// Reply answers a request, once. A one-way message takes no answer. head is
// copied, data must never change again.
func (r *Request) Reply(head, data []byte) {
	conn := r.conn
	r.reply(codeOK, head, part{data: data})
	conn.out.send()
}

// ReplyLater is Reply at the end of the caller's turn (see package turn), with data of package
// buffer or none, and gives it back.
func (r *Request) ReplyLater(data []byte) {
	conn := r.conn
	r.reply(codeOK, nil, part{data: data, recycle: true})
	turn.Later(&conn.out.later)
}

// Refuse answers a request with an error.
func (r *Request) Refuse(err error) {
	text := err.Error()
	var remote *remoteError
	if errors.As(err, &remote) {
		text = remote.Text
	}
	conn := r.conn
	r.reply(codeOf(err), []byte(text), part{})
	conn.out.send()
}

func (r *Request) reply(code Code, head []byte, data part) {
	if r.oneWay {
		return
	}
	c, h := r.conn, header{kind: r.Kind, flags: flagReply, code: code, id: r.id}
	if r.caller != nil {
		r.caller.handBack(h, head, data)
	} else {
		c.out.enqueue(h, head, data)
	}
	c.mu.Lock()
	c.pending--
	c.bytes -= len(r.Payload)
	c.drained.Signal()
	c.mu.Unlock()
	r.leave()
}

// Go works on the request in a goroutine of its connection, with a context
// that ends with it. Its turn ends with the work.
func (r *Request) Go(work func(ctx context.Context)) {
	r.users.Add(1)
	conn := r.conn
	conn.done.Go(func() {
		defer r.leave()
		defer turn.End()
		work(conn.ctx)
	})
}
