// Package chunkserver is the role that keeps chunks: one store, the copysets
// that have a member there, a listener for the data plane, and a session with
// the metadata leader.
//
// # Who does what
//
// The rules of replication are in package replica, the keeping of data in
// package store, the framing in package wire. This package joins them, and decides
// as little as it can: what decides can be simulated, and this can't.
//
//   - A copyset is the shell around one replica.Core. All events of the
//     copyset pass through it, one after the other (copyset.go).
//   - A peer is another chunkserver, with the one connection on which this one
//     sends to it. What it says comes on a connection that it has opened
//     (peer.go).
//   - Requests of clients come on connections of theirs (data.go, read.go).
//   - A member that is being brought up to date compares what it has with the
//     primary, part by part, and asks for what differs, as package resync decides
//     (resync.go). The primary answers (supply.go), at a rate that its clients hardly
//     feel (pace.go).
//   - A copy that there is no room for lets go of what is gone, and waits until
//     the rest fits. Nor is anything written that a member has no room for (room.go).
//   - Layers that no view tells apart any more become one (merge.go).
//   - A block that is found damaged is fetched from a peer (mend.go).
//   - The metadata leader is sought out, told that this chunkserver lives, and
//     obeyed (control.go).
//
// # Life
//
// A process is an incarnation: a random number, which configurations name. It
// registers with the leader, which tells it as which chunkserver the cluster knows
// its store. From then on, and through all leaders to come, it has its
// copysets; but they do nothing before the leader has sealed what they were
// and configured them for this incarnation.
//
// # Locks
//
// Server.mu guards the tables of copysets and peers, and nothing is waited for
// under it. A copyset's lock is held while the store accepts entries and makes
// a promise durable. The store's callbacks therefore never wait for it: if it is
// held, what they report is picked up by a goroutine of the copyset, or of its pull.
//
// No goroutine is woken for what can be done at once. The reader of a message steps the
// protocol, and sends what comes of it at the end of its turn (package turn).
package chunkserver

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/semaphore"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/chunkserver/resync"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// Config says where a chunkserver keeps its data and whom it talks to.
type Config struct {
	Dir       string         // of the store
	Servers   []string       // control addresses of the metadata servers
	Listeners []net.Listener // of the data plane; the Server closes them
	Address   string         // by which others reach them; default that of the first
	Host      string         // name of the machine; default the host of Address
	Zone      string         // name of what the machine shares with others
	Dial      wire.Dialer    // default wire.DialTCP
	Store     store.Options  // its Log defaults to this one
	Log       *slog.Logger   // default discards
	Build     string         // version of the program, which the leader is told
}

// Server is one run of a chunkserver.
type Server struct {
	cfg         Config
	servers     *wire.Servers
	wire        *wire.Server // of the data plane
	store       *store.Store
	incarnation chunk.Incarnation
	boot        string // see wire.Register
	log         *slog.Logger
	views       views
	reading     *semaphore.Weighted // bytes of reads that are not answered yet
	pulling     *semaphore.Weighted // copysets that are brought up to date
	pace        *pace               // of what is supplied to others
	supplied    atomic.Uint64       // bytes copied to others
	copied      atomic.Uint64       // bytes copied from others
	mendings    atomic.Uint64       // damaged blocks that were put right
	failures    atomic.Uint64       // to do so
	told        atomic.Uint64       // counts the requests of leaders to configure
	clients     meter.Traffic
	writes      meter.Durations
	room        *resync.Room
	flattenings flattenings
	full        atomic.Pointer[[]chunk.ChunkserverID] // peers without; each write looks at it
	news        chan struct{}                         // holds a token when the leader is to hear of something at once

	ctx     context.Context // of Run
	stop    context.CancelCauseFunc
	running sync.WaitGroup

	joined chan struct{} // closed when chunkserver and cluster are known

	mu       sync.Mutex
	id       chunk.ChunkserverID  // 0 until joined is closed
	cluster  string               // empty if the store is new, until joined is closed
	found    []chunk.CopysetState // when the store was opened; nil once joined
	copysets map[chunk.CopysetID]*copyset
	peers    map[chunk.ChunkserverID]*peer
	met      uint64 // the request that has named them (see told)
}

// maxReading bounds the data that reads hold while it is read and until it is
// committed, in bytes.
const maxReading = 256 << 20

// New opens the store in cfg.Dir. Close closes it.
func New(cfg Config) (*Server, error) {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if cfg.Dial == nil {
		cfg.Dial = wire.DialTCP
	}
	cfg.Store.Log = cmp.Or(cfg.Store.Log, cfg.Log)
	cfg.Address = cmp.Or(cfg.Address, cfg.Listeners[0].Addr().String())
	boot := ""
	if host, _, err := net.SplitHostPort(cfg.Address); err == nil && cfg.Host == "" {
		cfg.Host, boot = host, bootID()
	}
	s := &Server{
		servers:     wire.NewServers(cfg.Servers),
		incarnation: newIncarnation(),
		boot:        boot,
		log:         cfg.Log,
		reading:     semaphore.NewWeighted(maxReading),
		pulling:     semaphore.NewWeighted(maxPulling),
		pace:        newPace(),
		room:        resync.NewRoom(room),
		flattenings: flattenings{of: make(map[chunk.VolumeID]int)},
		news:        make(chan struct{}, 1),
		joined:      make(chan struct{}),
		copysets:    make(map[chunk.CopysetID]*copyset),
		peers:       make(map[chunk.ChunkserverID]*peer),
	}
	s.ctx, s.stop = context.WithCancelCause(context.Background())
	s.wire = &wire.Server{Accept: s.accept, Log: s.log}
	cfg.Store.Damaged, cfg.Store.Hurry = s.mendFound, s.pace.wait
	st, err := store.Open(cfg.Dir, cfg.Store)
	if err != nil {
		return nil, err
	}
	s.cfg, s.store, s.found, s.cluster = cfg, st, st.Copysets(), st.Cluster()
	if _, err := s.usage(); err != nil {
		return nil, errors.Join(err, st.Close())
	}
	return s, nil
}

// bootID is the id of the running kernel, which no other machine has, and containers on
// one machine share; empty if there is none.
func bootID() string {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(id))
}

func newIncarnation() chunk.Incarnation {
	var b [8]byte
	rand.Read(b[:])
	return chunk.Incarnation(binary.LittleEndian.Uint64(b[:]) | 1) // never 0
}

// Run serves until ctx ends, and then returns nil, or until the store fails.
// When it returns nothing of it runs any more. It may be called once.
func (s *Server) Run(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { s.stop(nil) })
	defer stop()
	s.running.Go(func() {
		if err := s.wire.Serve(s.ctx, s.cfg.Listeners...); err != nil {
			s.stop(err)
		}
	})
	s.running.Go(s.keepRegistered)
	s.running.Go(s.watchPeers)
	s.running.Go(s.measure)
	s.running.Go(s.makeRoom)
	s.running.Go(s.mergeLayers)
	s.running.Go(func() {
		select {
		case <-s.store.Failed():
			s.stop(s.store.Err())
		case <-s.ctx.Done():
		}
	})
	s.running.Wait()
	if err := context.Cause(s.ctx); err != context.Canceled {
		return fmt.Errorf("chunkserver %s: %w", s.store.ID(), err)
	}
	return nil
}

// Close closes the store and the listeners. Run must have returned, or never
// been called.
func (s *Server) Close() error {
	s.stop(nil)
	for _, l := range s.cfg.Listeners {
		l.Close() // Run has done so already, if it was called
	}
	return s.store.Close()
}

// Wire returns what serves the data plane, for a gateway in this process: see [wire.Conn.Shortcut].
func (s *Server) Wire() *wire.Server { return s.wire }

// Joined returns a channel that is closed when the cluster has taken the chunkserver in.
func (s *Server) Joined() <-chan struct{} { return s.joined }

// join makes the chunkserver one of a cluster, with the copysets that the
// store has kept. Later calls only check that nothing has changed: the number
// does when the cluster goes on from metadata that are older than this process,
// which ends then, as what it has agreed on with others is void.
func (s *Server) join(id chunk.ChunkserverID, cluster string) error {
	if err := s.store.Bind(cluster); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.id != 0 {
		if s.id != id {
			err := fmt.Errorf("%w: registered as chunkserver %d, was chunkserver %d: start it again", chunk.ErrInvalid, id, s.id)
			s.stop(err)
			return err
		}
		return nil
	}
	if id == 0 {
		return fmt.Errorf("%w: registered as nobody", chunk.ErrInvalid)
	}
	s.id, s.cluster = id, cluster
	for _, state := range s.found {
		s.add(state)
	}
	s.found = nil
	close(s.joined)
	return nil
}

// add starts a copyset. mu must be held.
func (s *Server) add(state chunk.CopysetState) *copyset {
	c := newCopyset(s, state)
	if s.store.Whole(state.Copyset) == 0 {
		c.core.Doubt()
	}
	for id, p := range s.peers {
		c.links[id] = p.conn
	}
	s.copysets[state.Copyset] = c
	s.running.Go(c.run)
	return c
}

// known returns a copyset that the chunkserver has heard of, or nil.
func (s *Server) known(id chunk.CopysetID) *copyset {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.copysets[id]
}

// copyset returns a copyset, which begins with an empty history if the
// chunkserver has not heard of it. The chunkserver must have joined.
func (s *Server) copyset(id chunk.CopysetID) *copyset {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := s.copysets[id]; c != nil {
		return c
	}
	return s.add(chunk.CopysetState{Copyset: id})
}

// all returns every copyset that the chunkserver has heard of.
func (s *Server) all() []*copyset {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.copysets))
}

// link returns the connection to a peer, or nil.
func (s *Server) link(id chunk.ChunkserverID) *wire.Conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.peers[id]; p != nil {
		return p.conn
	}
	return nil
}

// connected returns the connections to all peers.
func (s *Server) connected() map[chunk.ChunkserverID]*wire.Conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	conns := make(map[chunk.ChunkserverID]*wire.Conn)
	for id, p := range s.peers {
		if p.conn != nil {
			conns[id] = p.conn
		}
	}
	return conns
}

// accept decides on a connection to the data plane.
func (s *Server) accept(c *wire.Conn, hello wire.Hello) (wire.Handler, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := hello.Check(s.cluster, s.id, s.peers[hello.Chunkserver] != nil); err != nil {
		return nil, err
	}
	if hello.Role != wire.RoleChunkserver {
		return clientCalls{s, s.store.NewReader()}, nil
	}
	return &peerCalls{s: s, hello: hello}, nil
}

// meet takes in where the other chunkservers are. Those that are not named have
// left the cluster. Requests that have piled up are worked on in any order, and the leader does not
// repeat what was confirmed: so the nth never undoes a later one.
func (s *Server) meet(addresses map[chunk.ChunkserverID]string, nth uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if nth < s.met {
		return
	}
	s.met = nth
	for id, p := range s.peers {
		if _, known := addresses[id]; !known {
			p.leave()
			delete(s.peers, id)
		}
	}
	s.listFull()
	for id, address := range addresses {
		if id == s.id || id == 0 {
			continue
		}
		if p := s.peers[id]; p != nil {
			p.move(address)
			continue
		}
		p := newPeer(s, id, address)
		s.peers[id] = p
		s.running.Go(p.run)
	}
}

// linked gives a new connection to a peer to all copysets. Each goes over to
// it at one point of its own order of events.
func (s *Server) linked(p *peer, conn *wire.Conn) {
	s.mu.Lock()
	p.conn = conn
	all := slices.Collect(maps.Values(s.copysets))
	s.mu.Unlock()
	for _, c := range all {
		c.linked(p.id, conn)
	}
}
