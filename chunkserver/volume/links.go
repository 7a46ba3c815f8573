package volume

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// redialPause is the minimum interval between attempts to connect to a chunkserver.
const redialPause = 20 * time.Millisecond

// links are the session's connections, one per chunkserver. A lost connection is redialed under
// the same session name, so the chunkserver has applied or dropped all requests of the old
// connection before it reads any from the new one.
type links struct {
	dial  wire.Dialer
	local func(address string) *wire.Server // see Config
	hello wire.Hello
	log   *slog.Logger
	ctx   context.Context // ends with the session
	run   *sync.WaitGroup

	mu        sync.Mutex
	byAddress map[string]*link
}

// link is the connection to one chunkserver.
type link struct {
	address string
	ctx     context.Context // ends when the link is no longer needed
	leave   context.CancelFunc
	dials   flight[*wire.Conn]

	mu     sync.Mutex
	conn   *wire.Conn // the latest; nil before the first
	failed bool       // whether the latest dial failed
}

// An endpoint is a chunkserver to connect to.
type endpoint struct {
	cluster, address string
	// id lets another chunkserver reject the connection. A name can resolve to the wrong one for a few
	// seconds after addresses have changed, and the connection would outlast that. It is 0 for a
	// chunkserver in this process.
	id chunk.ChunkserverID
}

// endpointOf returns the endpoint of a chunkserver. Its address is empty if the map has none.
func endpointOf(m *wire.Map, id chunk.ChunkserverID) endpoint {
	return endpoint{m.Cluster, m.Peers[id], id}
}

// connect returns the live connection to a chunkserver, dialing if necessary. Any error wraps
// wire.ErrUnavailable.
func (t *links) connect(ctx context.Context, at endpoint) (*wire.Conn, error) {
	address := at.address
	t.mu.Lock()
	to := t.byAddress[address]
	if to == nil {
		to = &link{address: address, dials: flight[*wire.Conn]{pause: redialPause}}
		to.ctx, to.leave = context.WithCancel(t.ctx)
		t.byAddress[address] = to
	}
	t.mu.Unlock()

	if conn := to.living(); conn != nil {
		return conn, nil
	}
	conn, err := to.dials.begin(to.ctx, t.run, func(ctx context.Context) (*wire.Conn, error) {
		if conn := to.living(); conn != nil { // dialed since the check above
			return conn, nil
		}
		hello := t.hello
		hello.Cluster, hello.Callee = at.cluster, at.id
		conn, err := wire.Dial(ctx, t.dial.To(wire.RoleChunkserver), address, hello, wire.RejectAll{})
		if server := t.local(address); server != nil && err == nil {
			conn.Shortcut(server, hello.Session)
		}
		to.note(conn, err, t.log)
		if err != nil {
			return nil, err
		}
		t.run.Go(func() {
			select {
			case <-to.ctx.Done():
			case <-conn.Done():
			}
			conn.Close()
		})
		return conn, nil
	}).wait(ctx)
	if err != nil {
		return nil, fmt.Errorf("%w: chunkserver %s: %w", wire.ErrUnavailable, address, err)
	}
	return conn, nil
}

// living returns the connection to a chunkserver, or nil if there is none.
func (t *links) living(address string) *wire.Conn {
	t.mu.Lock()
	to := t.byAddress[address]
	t.mu.Unlock()
	if to == nil {
		return nil
	}
	return to.living()
}

// retain closes the connections to all other addresses, except chunkservers in this process. It
// also cancels dials in progress, because a stalled process never completes the handshake.
func (t *links) retain(addresses map[string]bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for address, to := range t.byAddress {
		if !addresses[address] && t.local(address) == nil {
			to.leave()
			delete(t.byAddress, address)
		}
	}
}

// living returns the connection if there is one that has not ended.
func (t *link) living() *wire.Conn {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.conn == nil || t.conn.Err() != nil {
		return nil
	}
	return t.conn
}

// note records the result of a dial, and logs transitions between reachable and unreachable.
func (t *link) note(conn *wire.Conn, err error, log *slog.Logger) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case err != nil && !t.failed:
		log.Warn("chunkserver is unreachable; its requests are waiting", "address", t.address, "err", err)
	case err == nil && t.failed:
		log.Info("chunkserver is reachable again", "address", t.address)
	}
	t.failed = err != nil
	if err == nil {
		t.conn = conn
	}
}
