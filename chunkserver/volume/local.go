package volume

import (
	"bytes"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// This file uses an in-sync secondary in the gateway's own process. Reads go there instead of across the
// network to the primary; the comment of package replica gives the rules and their reasons. That
// secondary also gets the data of large writes directly.

const (
	// localLease is how long after sending an acknowledged heartbeat the session may read locally. It
	// covers the interval between heartbeats, and is well below the lease of a writer.
	localLease = 2 * renewPeriod
	// localTimeout is how long a local read may take before it is sent to the primary.
	localTimeout = 500 * time.Millisecond
	// localPause is how long the session avoids local reads after one has timed out, so that a
	// stalled disk does not delay every read.
	localPause = 5 * time.Second
)

// A permit records that a copyset's primary has replied to a read, in one epoch and with one view.
type permit struct {
	epoch   chunk.Epoch
	view    []byte
	address string // of the local secondary; "" if there is none in that epoch

	committed chunk.LSN // the latest commit point with which the primary has acknowledged a write
}

// permits holds the latest permit of each copyset for one attachment. The zero value is empty.
type permits struct {
	mu sync.RWMutex
	of map[chunk.CopysetID]permit
}

// find returns a copyset's permit, if that is for the given epoch and view.
func (p *permits) find(id chunk.CopysetID, epoch chunk.Epoch, view []byte) (permit, bool) {
	p.mu.RLock()
	defer p.mu.RUnlock()
	held, ok := p.of[id]
	if !ok || held.epoch != epoch || !bytes.Equal(held.view, view) {
		return permit{}, false
	}
	return held, true
}

// advance records a commit point in a copyset's permit, if that is for the same epoch.
func (p *permits) advance(id chunk.CopysetID, epoch chunk.Epoch, committed chunk.LSN) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if held := p.of[id]; held.epoch == epoch && held.address != "" {
		held.committed = max(held.committed, committed)
		p.of[id] = held
	}
}

func (p *permits) set(id chunk.CopysetID, to permit) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.of == nil {
		p.of = make(map[chunk.CopysetID]permit)
	}
	p.of[id] = to
}

// mayBeLocal reports whether the request is of a kind that a secondary can serve. An attachment that
// the leader does not track has no lease, and does not exclude a writer elsewhere.
func (e *chunkRequest) mayBeLocal() bool {
	return e.kind == wire.KindRead && e.volume.session.secondary != nil && e.volume.attachment.id != 0
}

// localPermit returns the permit with which the next attempt goes to a secondary, if it does.
func (e *chunkRequest) localPermit() (permit, bool) {
	if e.remote || !e.mayBeLocal() {
		return permit{}, false
	}
	held, _ := e.volume.permits.find(e.copyset, e.epoch, e.now.View)
	return held, held.address != "" && e.volume.session.readsLocally()
}

// readsLocally reports whether the session has its lease, and local reads are not paused.
func (s *Session) readsLocally() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return since(s.renewed) < s.localLease && (s.localStall.IsZero() || time.Since(s.localStall) > localPause)
}

// succeeded records a successful attempt. A reply from the primary permits local reads.
func (e *chunkRequest) succeeded(reply []byte) {
	v := e.volume
	switch {
	case e.op != nil:
		v.permits.advance(e.copyset, e.epoch, wire.ParseCommitted(reply))
	case e.local:
		v.session.localReads.Add(1)
	case e.mayBeLocal():
		if _, ok := v.permits.find(e.copyset, e.epoch, e.now.View); !ok {
			v.permits.set(e.copyset, permit{epoch: e.epoch, view: e.now.View, address: v.session.secondary(e.copyset, e.epoch)})
		}
	}
}

// failedLocally sends the request's further attempts to the primary, which alone decides whether it
// fails.
func (e *chunkRequest) failedLocally(err error) {
	v := e.volume
	e.remote = true
	if !errors.Is(err, chunk.ErrNotReady) { // which only means that the blocks were just written
		v.permits.set(e.copyset, permit{})
	}
	if errors.Is(err, wire.ErrUnavailable) {
		v.session.mu.Lock()
		defer v.session.mu.Unlock()
		v.session.localStall = time.Now()
	}
}

// deposit offers the data of a write to the local secondary, and returns the kind of request to send on
// conn. Retries deposit nothing, because an outage would fill the secondary's memory with their copies.
func (e *chunkRequest) deposit(conn *wire.Conn) wire.Kind {
	deposit := e.volume.session.deposit
	if deposit == nil || e.op == nil || e.retried || !conn.Detaches() {
		return e.kind
	}
	id, ok := deposit(e.copyset, e.epoch, e.op.Data)
	if !ok {
		return e.kind
	}
	e.head = slices.Insert(e.head, 0, id.Append(nil)...)
	return wire.KindDeposited
}
