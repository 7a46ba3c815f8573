package wire

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

// Request is an incoming request or one-way message. It and its payload are valid until Handle has
// returned, all work started by Go has finished, and any required reply has been sent. They are
// then reused.
type Request struct {
	Kind    Kind
	Payload []byte

	conn   *Conn
	caller *Conn // set if the request came through Shortcut
	id     uint64
	oneWay bool
	shared *buffer.Shared // backs Payload; nil if there is none
	users  atomic.Int32   // reference count
}

var requests = sync.Pool{New: func() any { return new(Request) }}

// newRequest returns an admitted request. The caller must call leave after handling it.
func (c *Conn) newRequest(h header, payload []byte, shared *buffer.Shared) *Request {
	r := requests.Get().(*Request)
	r.Kind, r.Payload, r.shared = h.kind, payload, shared
	r.conn, r.id, r.oneWay = c, h.id, h.flags&flagOneWay != 0
	r.users.Store(1)
	if !r.oneWay {
		r.users.Add(1) // dropped by the reply
	}
	return r
}

// leave drops a reference, and recycles the request after the last one.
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

// Conn returns the connection on which the request arrived.
func (r *Request) Conn() *Conn { return r.conn }

// Reply sends the reply, and must be called at most once. It does nothing for a one-way message.
// head is copied; data must never change again.
func (r *Request) Reply(head, data []byte) {
	conn := r.conn
	r.reply(codeOK, head, part{data: data})
	conn.out.send()
}

// ReplyLater is like Reply, but the next turn.End flushes the reply. data must be nil or come from
// package buffer, to which it is returned.
func (r *Request) ReplyLater(data []byte) {
	conn := r.conn
	r.reply(codeOK, nil, part{data: data, recycle: true})
	turn.Later(&conn.out.later)
}

// Refuse replies with an error.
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

// Go runs work in a goroutine owned by the connection, and then calls turn.End. The context is
// canceled when the connection ends.
func (r *Request) Go(work func(ctx context.Context)) {
	r.users.Add(1)
	conn := r.conn
	conn.done.Go(func() {
		defer r.leave()
		defer turn.End()
		work(conn.ctx)
	})
}
