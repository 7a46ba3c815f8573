package chunkserver

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
)

// leader plays the metadata leader: it numbers the stores in the order in
// which they register, and the test makes its decisions.
type leader struct {
	t       *testing.T
	cluster string
	address string

	mu           sync.Mutex
	chunkservers map[string]chunk.ChunkserverID // by store
	sessions     map[chunk.ChunkserverID]*session
	beats        map[chunk.ChunkserverID]int
	signs        map[chunk.ChunkserverID]wire.Heartbeat // the last ones
	limits       wire.RebuildLimits
	registered   wire.Registered   // the further fields of each reply to a registration
	lostWrites   bool              // see wire.Heard
	verify       []chunk.CopysetID // see wire.Heard
	early        func(*wire.Conn)  // unless nil, is called before the reply to a registration
	changed      chan struct{}     // closed when any of these has changed
}

// session is a registered chunkserver's process.
type session struct {
	conn *wire.Conn
	wire.Register
}

func newLeader(t *testing.T) *leader {
	l := &leader{
		t:            t,
		cluster:      uuid.NewString(),
		chunkservers: make(map[string]chunk.ChunkserverID),
		sessions:     make(map[chunk.ChunkserverID]*session),
		beats:        make(map[chunk.ChunkserverID]int),
		signs:        make(map[chunk.ChunkserverID]wire.Heartbeat),
		changed:      make(chan struct{}),
	}
	l.address = serve(t, func(*wire.Conn, wire.Hello) (wire.Handler, error) { return l, nil })
	return l
}

// serve welcomes connections until the test ends.
func serve(t *testing.T, accept func(*wire.Conn, wire.Hello) (wire.Handler, error)) (address string) {
	ln := memnet.Listen()
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	s := wire.Server{Accept: accept, Log: slog.New(slog.DiscardHandler)}
	running.Go(func() {
		if err := s.Serve(ctx, ln); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(func() {
		cancel()
		running.Wait()
	})
	return ln.Addr().String()
}

func (l *leader) Closed(*wire.Conn, error) {}

func (l *leader) Handle(r *wire.Request) {
	switch r.Kind {
	case wire.KindRegister:
		wire.Answer(r, func(_ context.Context, req wire.Register) (wire.Registered, error) {
			l.mu.Lock()
			defer l.mu.Unlock()
			id := l.chunkservers[req.Store]
			if id == 0 {
				id = chunk.ChunkserverID(len(l.chunkservers) + 1)
				l.chunkservers[req.Store] = id
			}
			if l.early != nil {
				l.early(r.Conn())
			}
			l.sessions[id] = &session{r.Conn(), req}
			l.stir()
			reply := l.registered
			reply.Cluster, reply.Chunkserver = l.cluster, id
			return reply, nil
		})
	case wire.KindHeartbeat:
		wire.Answer(r, func(_ context.Context, sign wire.Heartbeat) (wire.Heard, error) {
			l.mu.Lock()
			defer l.mu.Unlock()
			for id, s := range l.sessions {
				if s.conn == r.Conn() {
					l.beats[id]++
					l.signs[id] = sign
				}
			}
			l.stir()
			return wire.Heard{Limits: l.limits, LostWrites: l.lostWrites, Verify: l.verify}, nil
		})
	default:
		wire.RejectAll{}.Handle(r)
	}
}

func (l *leader) stir() {
	close(l.changed)
	l.changed = make(chan struct{})
}

// await waits until ok, which is called with mu held, is true.
func (l *leader) await(what string, ok func() bool) {
	l.t.Helper()
	deadline := time.After(20 * time.Second)
	for {
		l.mu.Lock()
		met, changed := ok(), l.changed
		l.mu.Unlock()
		if met {
			return
		}
		select {
		case <-changed:
		case <-deadline:
			l.t.Fatalf("%s: not within the time", what)
		}
	}
}

// process waits until chunkserver is registered by a process other than those seen
// before, and returns its session.
func (l *leader) process(id chunk.ChunkserverID, not chunk.Incarnation) *session {
	l.t.Helper()
	var s *session
	l.await("registration", func() bool {
		s = l.sessions[id]
		return s != nil && s.Incarnation != not
	})
	return s
}

// limit sets the rebuild limits, and waits until all chunkservers have them.
func (l *leader) limit(limits wire.RebuildLimits) {
	l.t.Helper()
	l.mu.Lock()
	l.limits = limits
	before := maps.Clone(l.beats)
	l.mu.Unlock()
	l.await("two heartbeats of each chunkserver", func() bool {
		for id := range l.sessions {
			if l.beats[id] < before[id]+2 {
				return false
			}
		}
		return true
	})
}

// config returns a configuration with all registered chunkservers in sync.
func (l *leader) config(id chunk.CopysetID, epoch chunk.Epoch, primary chunk.ChunkserverID) chunk.Copyset {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := chunk.Copyset{ID: id, Epoch: epoch, Primary: primary}
	for chunkserver := chunk.ChunkserverID(1); int(chunkserver) <= len(l.sessions); chunkserver++ {
		c.Members = append(c.Members, chunk.Member{Chunkserver: chunkserver, Incarnation: l.sessions[chunkserver].Incarnation, State: chunk.InSync})
	}
	return c
}

// configure sends configurations to all chunkservers.
func (l *leader) configure(copysets ...chunk.Copyset) {
	l.t.Helper()
	req := wire.Configure{Copysets: copysets, Peers: make(map[chunk.ChunkserverID]string)}
	l.mu.Lock()
	for id, s := range l.sessions {
		req.Peers[id] = s.Address
	}
	l.mu.Unlock()
	for id := range req.Peers {
		if err := l.ask(id, wire.KindConfigure, req, nil); err != nil {
			l.t.Fatalf("configure chunkserver %d: %v", id, err)
		}
	}
}

func (l *leader) seal(id chunk.ChunkserverID, epochs map[chunk.CopysetID]chunk.Epoch) ([]wire.Sealed, error) {
	var sealed []wire.Sealed
	err := l.ask(id, wire.KindSeal, wire.Seal{Epochs: epochs}, &sealed)
	return sealed, err
}

// submit has an operation of the leader ordered in copyset 0.
func (l *leader) submit(id chunk.ChunkserverID, epoch chunk.Epoch, op chunk.Op) error {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	s := wire.Submit{Epoch: epoch, Op: op}
	_, err := l.session(id).conn.Call(ctx, wire.KindSubmit, s.AppendHead(nil), nil)
	return err
}

func (l *leader) ask(id chunk.ChunkserverID, kind wire.Kind, req, resp any) error {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	return wire.Ask(ctx, l.session(id).conn, kind, req, resp)
}

func (l *leader) session(id chunk.ChunkserverID) *session {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.sessions[id]
}

// A new process that the leader keeps rejecting as a duplicate exits with that error. Its directory
// stays unused, so that it cannot take over when the original restarts.
func TestDuplicateExits(t *testing.T) {
	virtual(t, func(t *testing.T) {
		address := serve(t, func(*wire.Conn, wire.Hello) (wire.Handler, error) { return nil, wire.ErrDuplicate })
		dir := t.TempDir()
		config := Config{Dir: dir, Servers: []string{address}, Listeners: []net.Listener{memnet.Listen()}, Dial: memnet.Dial, Store: small(dir)}
		s, err := New(config)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := errors.Join(s.Run(ctx), s.Close()); !errors.Is(err, wire.ErrDuplicate) {
			t.Errorf("Run = %v, want %v", err, wire.ErrDuplicate)
		}
		if _, err := New(config); !errors.Is(err, wire.ErrDuplicate) {
			t.Fatalf("the next process gets %v, want %v", err, wire.ErrDuplicate)
		}
		if err := os.Remove(filepath.Join(config.Dir, duplicateFile)); err != nil {
			t.Fatal(err)
		}
		if s, err = New(config); err != nil {
			t.Fatalf("without the mark: %v", err)
		}
		s.Close()
	})
}

// A process that was rolled back with its memory stops, so that a new one replaces it.
func TestRolledBackExits(t *testing.T) {
	virtual(t, func(t *testing.T) {
		address := serve(t, func(*wire.Conn, wire.Hello) (wire.Handler, error) { return nil, wire.ErrRolledBack })
		dir := t.TempDir()
		s, err := New(Config{Dir: dir, Servers: []string{address}, Listeners: []net.Listener{memnet.Listen()}, Dial: memnet.Dial, Store: small(dir)})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := s.Run(ctx); !errors.Is(err, wire.ErrRolledBack) {
			t.Errorf("Run = %v, want %v", err, wire.ErrRolledBack)
		}
	})
}
