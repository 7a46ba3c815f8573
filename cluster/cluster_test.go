package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"
	"go.uber.org/goleak"

	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// virtual runs a test in virtual time, in parallel with others.
func virtual(t *testing.T, test func(*testing.T)) {
	t.Parallel()
	synctest.Test(t, test)
}

// patience is the timeout for conditions that must eventually hold.
const patience = time.Minute

// trio is a cluster in one process, of three members unless some join or leave.
type trio struct {
	t      testing.TB
	net    *network
	config []Config
	node   []*Node // nil: not running
}

// newTrio makes the members but starts none.
func newTrio(t testing.TB) *trio { return newMembers(t, "a", "b", "c") }

// newMembers makes the members of a cluster but starts none.
func newMembers(t testing.TB, ids ...string) *trio {
	c := &trio{t: t, net: newNetwork()}
	var servers []Server
	for _, id := range ids {
		servers = append(servers, server(id))
	}
	for _, id := range ids {
		c.add(id, servers)
	}
	t.Cleanup(func() {
		for _, n := range c.node {
			if t.Failed() && n != nil {
				t.Logf("%s is at %s, in %s of term %s, and knows the members %v", n.self.ID, n.self.Raft, n.raft.State(), n.raft.Stats()["term"], n.raftMembers())
			}
		}
		for i := range c.node {
			c.stop(i)
		}
	})
	return c
}

func server(id string) Server {
	return Server{ID: id, Raft: id + ":1", API: id + ":2", Control: id + ":3"}
}

// located is a server that may have moved.
func located(id, raft string) Server {
	s := server(id)
	s.Raft = raft
	return s
}

// add makes one of servers and returns its place.
func (c *trio) add(id string, servers []Server) int {
	c.config = append(c.config, Config{
		ID:      id,
		Dir:     filepath.Join(c.t.TempDir(), id),
		Servers: servers,
		Locate:  located,
		Log:     slog.New(slog.DiscardHandler),
		Dial:    c.net.dialer(server(id).Raft),
	})
	c.node = append(c.node, nil)
	return len(c.node) - 1
}

// startTrio starts a cluster.
func startTrio(t testing.TB) *trio {
	c := newTrio(t)
	c.startAll()
	return c
}

func (c *trio) startAll() {
	c.t.Helper()
	for i := range c.node {
		c.start(i)
	}
}

func (c *trio) start(i int) {
	c.t.Helper()
	self, _ := find(c.config[i].Servers, c.config[i].ID)
	c.config[i].Listener = c.net.listen(self.Raft)
	n, err := Open(c.config[i])
	if err != nil {
		c.t.Fatalf("start %s: %v", c.config[i].ID, err)
	}
	c.node[i] = n
}

// stop closes member i if it runs, and checks its state.
func (c *trio) stop(i int) {
	c.t.Helper()
	n := c.node[i]
	if n == nil {
		return
	}
	c.node[i] = nil
	err := n.Close()
	if err != nil {
		c.t.Errorf("close %s: %v", n.self.ID, err)
	}
	state, err := fsm.Open(filepath.Join(n.config.Dir, "fsm.db"))
	if err != nil {
		c.t.Errorf("reopen the state of %s: %v", n.self.ID, err)
		return
	}
	if err := errors.Join(state.Check(), state.Close()); err != nil {
		c.t.Errorf("state of %s: %v", n.self.ID, err)
	}
}

// kill stops member i without any goodbye to the others.
func (c *trio) kill(i int) {
	c.node[i].leave()
	c.stop(i)
}

// leader waits until the members that run agree on a leader that serves, and
// returns its place.
func (c *trio) leader() (leader int) {
	c.t.Helper()
	c.until("leader", func() bool {
		leader = -1
		for i, n := range c.node {
			if n != nil && n.raft.State() == raft.Leader {
				leader = i
			}
		}
		if leader < 0 {
			return false
		}
		for _, n := range c.node {
			if n == nil {
				continue
			}
			_, member := c.node[leader].raftMember(n.self.ID)
			if s, _ := n.Leader(); member && s.ID != c.config[leader].ID {
				return false
			}
		}
		ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
		defer cancel()
		return c.node[leader].Read(ctx, func(*fsm.State) error { return nil }) == nil
	})
	return leader
}

// put writes a register at the current leader, retrying until the write is acknowledged.
func (c *trio) put(key uint64, value string) {
	c.t.Helper()
	c.until("put", func() bool {
		ctx, cancel := context.WithTimeout(c.t.Context(), 2*time.Second)
		defer cancel()
		_, err := c.node[c.leader()].Apply(ctx, register(key, value))
		return err == nil
	})
}

// has checks the value of a register at the current leader.
func (c *trio) has(key uint64, want string) {
	c.t.Helper()
	c.until("an answer", func() bool {
		got, err := get(c.t.Context(), c.node[c.leader()], key)
		if err == nil && got != want {
			c.t.Errorf("%d = %q, want %q", key, got, want)
		}
		return err == nil
	})
}

// settled waits until all running members have caught up with the leader and have equal state.
func (c *trio) settled() {
	c.t.Helper()
	var applied uint64
	c.until("what has been acknowledged", func() bool {
		leader := c.node[c.leader()]
		err := leader.Read(c.t.Context(), func(*fsm.State) error { return nil })
		applied = leader.state.Applied()
		return err == nil
	})
	c.until("all members to have the same state", func() bool {
		digests := make(map[fsm.Digest]bool)
		for _, n := range c.node {
			if n == nil {
				continue
			}
			digest, err := n.state.Digest()
			if err != nil {
				c.t.Fatal(err)
			}
			digests[digest] = true
			if n.state.Applied() < applied {
				return false
			}
		}
		return len(digests) == 1
	})
}

// until waits for a condition.
func (c *trio) until(what string, condition func() bool) {
	c.t.Helper()
	polltest.Await(c.t, what, condition)
}

// promptly ends the test if fn doesn't return.
func promptly(t testing.TB, what string, fn func()) {
	t.Helper()
	if !within(patience, fn) {
		t.Fatalf("%s does not return", what)
	}
}

// recv receives from a channel, and ends the test if nothing arrives.
func recv[T any](t testing.TB, c <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-c:
	case <-time.After(patience):
		t.Fatalf("received nothing in %v", patience)
	}
	return value
}

// The state's chunkservers serve as registers: a store's address is a value.

func key(n uint64) (id uuid.UUID) {
	binary.BigEndian.PutUint64(id[:], n+1)
	return id
}

func register(k uint64, value string) fsm.Command {
	return fsm.RegisterChunkserver{Store: key(k), Address: value}
}

// values are the registers that s has.
func values(s *fsm.State) map[uint64]string {
	values := make(map[uint64]string)
	for _, cs := range s.Chunkservers() {
		values[binary.BigEndian.Uint64(cs.Store[:])-1] = cs.Address
	}
	return values
}

// get reads a register at n.
func get(ctx context.Context, n *Node, k uint64) (value string, err error) {
	err = n.Read(ctx, func(s *fsm.State) error {
		value = values(s)[k]
		return nil
	})
	return value, err
}

// network connects members by their Raft addresses, and breaks.
type network struct {
	mu    sync.Mutex
	real  map[string]string        // address of a member -> where it listens
	cut   map[[2]string]bool       // from, to: can't be dialed
	held  map[string]chan struct{} // from: what arrives at it waits until this is closed
	links map[*link]struct{}
}

func newNetwork() *network {
	return &network{
		real:  make(map[string]string),
		cut:   make(map[[2]string]bool),
		held:  make(map[string]chan struct{}),
		links: make(map[*link]struct{}),
	}
}

func (n *network) listen(address string) net.Listener {
	l := memnet.Listen()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.real[address] = l.Addr().String()
	return l
}

func (n *network) dialer(from string) func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, to string) (net.Conn, error) {
		n.mu.Lock()
		real := n.real[to]
		n.mu.Unlock()
		c, err := memnet.Dial(ctx, real)
		if err != nil {
			return nil, err
		}
		n.mu.Lock()
		defer n.mu.Unlock()
		if n.cut[[2]string{from, to}] {
			c.Close()
			return nil, fmt.Errorf("no route from %s to %s", from, to)
		}
		l := &link{Conn: c, net: n, from: from, to: to, closed: make(chan struct{})}
		n.links[l] = struct{}{}
		return l, nil
	}
}

// sever closes a member's incoming connections and, if bothWays is set, its outgoing ones. It
// also blocks new ones.
func (n *network) sever(address string, bothWays bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for other := range n.real {
		n.cut[[2]string{other, address}] = true
		n.cut[[2]string{address, other}] = bothWays
	}
	for l := range n.links {
		if n.cut[[2]string{l.from, l.to}] {
			l.Conn.Close()
		}
	}
}

// heal undoes all cuts.
func (n *network) heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.cut)
}

// hold keeps answers from a member until the function that it returns is called.
func (n *network) hold(address string) (release func()) {
	gate := make(chan struct{})
	n.mu.Lock()
	defer n.mu.Unlock()
	n.held[address] = gate
	return sync.OnceFunc(func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.held, address)
		close(gate)
	})
}

// link is the dialer's end of a connection.
type link struct {
	net.Conn
	net      *network
	from, to string
	once     sync.Once
	closed   chan struct{}
}

func (l *link) Read(p []byte) (int, error) {
	k, err := l.Conn.Read(p)
	l.net.mu.Lock()
	gate := l.net.held[l.from]
	l.net.mu.Unlock()
	if gate != nil {
		select {
		case <-gate:
		case <-l.closed:
		}
	}
	return k, err
}

func (l *link) Close() error {
	l.once.Do(func() { close(l.closed) })
	l.net.mu.Lock()
	defer l.net.mu.Unlock()
	delete(l.net.links, l)
	return l.Conn.Close()
}
