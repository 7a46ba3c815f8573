package relay

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// MinSize is the size of the smallest write that is deposited. Below it, keeping track of a payload
	// costs as much as sending it.
	MinSize = 16 << 10
	// minRelayed is the same for a relay. That costs one more message and one more hop, which only pays
	// when the link limits the writer.
	minRelayed = 64 << 10

	// minPause and maxPause bound the time for which a member gets no relayed payloads after it has
	// missed one. The pause grows while the fault lasts, because each new attempt stalls writes.
	minPause = 10 * time.Second
	maxPause = 5 * time.Minute
)

// deposit is the memory of a write whose data a secondary already has. It carries that fact through
// package replica, which may defer the write.
type deposit struct {
	chunk.Memory
	id wire.PayloadID
}

// MarkDeposited records in op that its data is the payload id, which its recipient has.
func MarkDeposited(op *chunk.Op, id wire.PayloadID) {
	if op.Memory != nil {
		op.Memory = &deposit{op.Memory, id}
	}
}

// A Router selects the shortcuts for the writes that a chunkserver orders.
type Router struct {
	issuer chunk.Incarnation
	serial atomic.Uint64

	mu     sync.Mutex
	pauses map[chunk.ChunkserverID]*pause
}

type pause struct {
	until   time.Time
	lengths sleep.Backoff
}

// NewRouter returns the router of one incarnation of a chunkserver.
func NewRouter(issuer chunk.Incarnation) *Router {
	return &Router{issuer: issuer, pauses: make(map[chunk.ChunkserverID]*pause)}
}

// NewID returns an unused ID.
func (r *Router) NewID(recipient chunk.ChunkserverID) wire.PayloadID {
	return wire.PayloadID{Recipient: recipient, Issuer: r.issuer, Serial: r.serial.Add(1)}
}

// Pause stops relaying to a member for a while, and returns for how long. It returns 0 if relaying is
// already paused.
func (r *Router) Pause(member chunk.ChunkserverID) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.pauses[member]
	if p == nil || time.Since(p.until) > maxPause {
		p = &pause{lengths: sleep.Backoff{Min: minPause, Max: maxPause}}
		r.pauses[member] = p
	}
	if time.Now().Before(p.until) {
		return 0
	}
	length := p.lengths.Next()
	p.until = time.Now().Add(length)
	return length
}

func (r *Router) paused(member chunk.ChunkserverID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.pauses[member]
	return p != nil && time.Now().Before(p.until)
}

// Links are a copyset's connections, by peer.
type Links = map[chunk.ChunkserverID]*wire.Conn

// Send queues the messages of one step of a copyset's protocol. The next turn.End flushes them.
func (r *Router) Send(e *replica.Effects, config chunk.Copyset, links Links) {
	for rest := e.Send; len(rest) > 0; {
		n := firstTransmissions(rest, e.Journal)
		if n == 0 {
			sendInline(&rest[0], links)
			rest = rest[1:]
			continue
		}
		r.sendWrite(rest[:n], &config, links)
		rest = rest[n:]
	}
}

// firstTransmissions counts the leading messages that carry one large write which this step has ordered.
// An entry of an earlier step or epoch is being resent, so a shortcut may already have failed for it.
func firstTransmissions(send []replica.Envelope, ordered []chunk.Entry) (n int) {
	first := &send[0].Message
	if first.Kind != replica.Append || len(first.Entry.Op.Data) < MinSize {
		return 0
	}
	if len(ordered) == 0 || first.Entry.LSN < ordered[0].LSN || first.Entry.Epoch != first.Epoch {
		return 0
	}
	for n < len(send) && send[n].Message.Kind == replica.Append && send[n].Message.Entry.LSN == first.Entry.LSN {
		n++
	}
	return n
}

// sendWrite sends one entry to several members.
func (r *Router) sendWrite(send []replica.Envelope, config *chunk.Copyset, links Links) {
	chain := make([]*replica.Envelope, 0, 4) // to members that can relay or take a relayed payload
	for i := range send {
		e := &send[i]
		member, conn := config.Member(e.To), links[e.To]
		deposited, _ := e.Message.Entry.Op.Memory.(*deposit)
		switch {
		case conn == nil || !conn.Detaches() || member.State != chunk.InSync:
			sendInline(e, links)
		case deposited != nil && deposited.id.Recipient == e.To && deposited.id.Issuer == member.Incarnation:
			conn.DetachLater(deposited.id, &e.Message)
		default:
			chain = append(chain, e)
		}
	}
	large := len(send[0].Message.Entry.Op.Data) >= minRelayed
	if large && len(chain) == 2 && r.relay(config.Primary, chain[0], chain[1], links) {
		return
	}
	for _, e := range chain {
		sendInline(e, links)
	}
}

// relay sends an entry's data to one of two members, which passes it to the other. It returns false if
// both are paused.
func (r *Router) relay(primary chunk.ChunkserverID, via, last *replica.Envelope, links Links) bool {
	// Data flows around the ring of IDs, so that each machine relays as much as the others.
	if uint32(last.To-primary) < uint32(via.To-primary) {
		via, last = last, via
	}
	if r.paused(last.To) {
		via, last = last, via
	}
	if r.paused(last.To) {
		return false
	}
	id := r.NewID(last.To)
	links[via.To].RelayLater(id, &via.Message)
	links[last.To].DetachLater(id, &last.Message)
	return true
}

// sendInline sends a message with its data. It is dropped if there is no connection.
func sendInline(e *replica.Envelope, links Links) {
	if conn := links[e.To]; conn != nil {
		conn.TellLater(&e.Message)
	}
}
