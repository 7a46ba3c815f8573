package chunkserver

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/relay"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// This file connects the stream of replication messages on a peer's connection to package relay.

// receive passes a replication message to the inbox.
func (p *peerCalls) receive(r *wire.Request) {
	m, err := r.Message()
	if err != nil {
		p.fail(err)
		return
	}
	if r.Kind == wire.KindRelay {
		p.forward(r, &m.Entry.Op)
	}
	p.inbox.Add(m, r.Memory(), len(r.Payload))
}

// forward relays a payload. If it is lost, its recipient asks the primary.
func (p *peerCalls) forward(r *wire.Request, op *chunk.Op) {
	id, _ := r.PayloadID()
	if conn := p.s.link(id.Recipient); conn != nil {
		conn.TellPayload(id, op)
	}
}

// receiveDetached passes an entry without data to the inbox.
func (p *peerCalls) receiveDetached(r *wire.Request) {
	m, err := r.Detached()
	if err != nil {
		p.fail(err)
		return
	}
	id, _ := r.PayloadID()
	p.inbox.AddDetached(m, id)
}

// receivePayload takes a payload that the peer has relayed.
func (p *peerCalls) receivePayload(r *wire.Request) {
	id, data := r.PayloadID()
	if len(data) > 0 {
		p.s.payloads.Put(id, data, r.Memory())
	}
}

// deliver passes a message from the inbox to its copyset.
func (p *peerCalls) deliver(m replica.Message) {
	if err := p.s.copyset(m.Copyset).stepLater(replica.Receive{From: p.hello.Chunkserver, Message: m}); err != nil {
		p.fail(err)
	}
}

// fail closes the connection after a message was lost.
func (p *peerCalls) fail(err error) {
	if p.broken.Swap(true) {
		return
	}
	p.s.log.Warn("closing connection from peer", "chunkserver", p.hello.Chunkserver, "err", err)
	p.s.running.Go(p.conn.Close)
}

// requestResend tells the peer that the inbox has dropped messages of a copyset. The request uses the
// peer's own connection, so it is lost only together with that, and its reply marks a point in the stream.
func (p *peerCalls) requestResend(id chunk.CopysetID, begins func()) {
	body, err := json.Marshal(id)
	if err != nil {
		p.fail(err)
		return
	}
	p.conn.Start(wire.KindResend, body, nil, func(_ []byte, err error) {
		switch {
		case err == nil:
			begins()
		case !errors.Is(err, wire.ErrUnavailable): // otherwise the connection has ended
			p.fail(err)
		}
	})
}

// Handle handles a request on the connection to the peer.
func (p *peer) Handle(r *wire.Request) {
	if r.Kind != wire.KindResend {
		wire.RejectAll{}.Handle(r)
		return
	}
	var id chunk.CopysetID
	err := json.Unmarshal(r.Payload, &id)
	c := p.server.targetCopyset(r, id, err)
	if c == nil {
		return
	}
	if pause := p.server.router.Pause(p.id); pause > 0 {
		p.server.log.Info("relayed writes are slow to reach a peer; sending them directly", "chunkserver", p.id, "for", pause)
	}
	r.Go(func(context.Context) { c.resend(p.id, r) })
}

// Closed implements wire.Handler.
func (*peer) Closed(*wire.Conn, error) {}

// resend replies to a wire.KindResend, and restarts the stream to the peer behind that reply.
func (c *copyset) resend(to chunk.ChunkserverID, r *wire.Request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.halted != nil {
		r.Refuse(c.halted)
		return
	}
	r.ReplyLater(nil)
	c.execute(c.core.Step(replica.PeerUp{Chunkserver: to}))
}

// Deposit keeps a copy of the data that a gateway in this process is about to write, if this chunkserver
// is an in-sync secondary of the copyset in the given epoch. The primary then need not send the data
// back. A copy is needed because the replica keeps the data after the gateway has its reply.
func (s *Server) Deposit(copyset chunk.CopysetID, epoch chunk.Epoch, data []byte) (id wire.PayloadID, ok bool) {
	if len(data) < relay.MinSize || !s.Follows(copyset, epoch) {
		return id, false
	}
	memory := buffer.Share(len(data))
	defer memory.Unpin()
	copy(memory.Bytes, data)
	id = s.router.NewID(s.id)
	return id, s.payloads.Put(id, memory.Bytes, memory)
}
