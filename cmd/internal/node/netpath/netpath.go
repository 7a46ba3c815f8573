// Package netpath chooses the network on which a node reaches each other node.
//
// A node has a main address, which is its identity, and up to four storage addresses. A path is one address
// of a peer. Data prefers a storage address, and Raft and the control connections prefer the main one. Each
// falls back to the other. The roles always dial the main address, and the [Table] redirects the connection.
// So the handshake and its check of the peer's identity are the same on every path.
//
// A node with storage addresses listens on one more port, the path port, at all its addresses. The first
// bytes of a connection name a role's port, and the node passes the socket to that role (listen.go). The
// same port answers probes (probe.go), whose results decide the choice (peer.go). Nodes learn each other's
// addresses from the leader, and keep them on disk (store.go).
//
// # Invariants
//
//   - Only nodes that both have storage addresses probe or redirect. Any other pair uses the main address.
//   - A path is left only while another one answers, so a paused process causes no switch.
//   - A switch only resets connections. Their owners redial under the same session name, which makes the
//     peer discard the old connection before it reads the new one (see package wire).
package netpath

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
)

// portOffset is the distance of the path port from a node's API port.
const portOffset = 15

// Config describes the node that owns a Table.
type Config struct {
	Dir      string           // the node's directory
	Address  address.HostPort // its main address and API port
	Flag     []netip.Addr     // the storage addresses in its flags; see [Table.Set]
	Identity *identity.Identity
	Log      *slog.Logger
}

// A Table holds the paths from one node to its peers, and the connections on them.
type Table struct {
	cfg      Config
	isolated atomic.Bool
	changed  chan struct{} // see Changed
	wake     chan struct{} // signals that the node has new storage addresses
	unsaved  chan struct{} // signals that the peers must be saved
	arriving chan struct{} // semaphore of the connections that have not named their port yet

	ctx     context.Context // ends with Close
	cancel  context.CancelFunc
	running sync.WaitGroup
	setting sync.Mutex // held by Set

	mu        sync.Mutex
	own       []netip.Addr
	announced bool                        // the leader has listed this node with own
	listed    []inventory.Peer            // all nodes, as the leader last listed them
	peers     map[string][]*peer          // those with storage addresses, including this node; by host
	ports     map[netip.Addr]net.Listener // the path port at each address; the zero key is the main one
	inboxes   map[int]*inbox              // by the role's port
	links     links
	visits    map[*visit]struct{}
	lan       lanWatch
	resyncs   resyncPace
}

// Open reads the node's storage addresses. It changes nothing, and holds no resources.
func Open(cfg Config) *Table {
	t := &Table{
		cfg: cfg, changed: make(chan struct{}, 1), wake: make(chan struct{}, 1), unsaved: make(chan struct{}, 1), arriving: make(chan struct{}, maxArriving),
		ports: make(map[netip.Addr]net.Listener), inboxes: make(map[int]*inbox), visits: make(map[*visit]struct{}),
	}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.own = t.loadOwn()
	return t
}

// Start opens the path port and begins to probe. The caller must have locked the node's directory, and must
// call Close.
func (t *Table) Start() {
	t.saveFlag()
	probes := t.cfg.Identity.Listen(t.Redirected(probePort), identity.Server, identity.Chunkserver, identity.Gateway)
	t.running.Go(func() { t.answerProbes(probes) })
	t.running.Go(t.savePeers)
	saved := t.loadPeers()
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, at := range portAddresses(t.own) {
		t.reopenPort(at)
	}
	t.restore(saved)
	t.running.Go(t.runRounds)
}

// Close ends the probes, and closes the path port. The roles' connections remain theirs to close.
func (t *Table) Close() {
	t.mu.Lock()
	t.cancel() // under the lock, so that no goroutine starts during the wait
	for _, l := range t.ports {
		l.Close()
	}
	t.mu.Unlock()
	t.running.Wait()
}

// Active reports whether the node has storage addresses.
func (t *Table) Active() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.own) > 0
}

// Isolated reports whether the node is unreachable at its main address, or was so recently.
func (t *Table) Isolated() bool { return t.isolated.Load() }

// Changed is signaled when the result of Report has changed.
func (t *Table) Changed() <-chan struct{} { return t.changed }

// Report describes the node's networks for the leader. It returns nil if the node has no storage address.
func (t *Table) Report() *inventory.Network {
	shared := t.sharedInterface()
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.own) == 0 {
		return nil
	}
	report := &inventory.Network{Storage: t.own, Isolated: t.Isolated(), SharedInterface: shared}
	for _, p := range t.others() {
		report.Paths = append(report.Paths, p.report()...)
	}
	return report
}

// Learn replaces the peers with the leader's list. An empty list changes nothing: it comes from an older leader.
func (t *Table) Learn(nodes []inventory.Peer) {
	if len(nodes) == 0 {
		return
	}
	t.mu.Lock()
	nodes = slices.Clone(nodes)
	for i, n := range nodes {
		j := slices.IndexFunc(t.listed, func(old inventory.Peer) bool { return old.Address == n.Address })
		if n.Unheard && j >= 0 {
			nodes[i] = t.listed[j]
		}
		if n.Address == t.cfg.Address.String() {
			t.announced = !n.Unheard && slices.Equal(n.Storage, t.own)
		}
	}
	if slices.EqualFunc(nodes, t.listed, inventory.Peer.Equal) {
		t.mu.Unlock()
		return
	}
	t.listed = nodes
	t.updatePeers()
	strays := t.links.takeStrays(t.routeTo)
	t.mu.Unlock()
	reset(strays)
}

// updatePeers derives the peers from t.listed and t.own. Paths that remain keep their state. mu must be held.
func (t *Table) updatePeers() {
	self := inventory.Peer{Address: t.cfg.Address.String(), Storage: t.own}
	others := slices.DeleteFunc(slices.Clone(t.listed), func(n inventory.Peer) bool { return n.Address == self.Address })
	before := t.peers
	t.peers = make(map[string][]*peer)
	// The node is its own peer: its roles must reach each other also if its main address vanishes with the link.
	for _, n := range append(others, self) {
		var at address.HostPort
		if len(t.own) == 0 || len(n.Storage) == 0 || at.UnmarshalText([]byte(n.Address)) != nil {
			continue
		}
		p := newPeer(at)
		if i := slices.IndexFunc(before[at.Host], func(old *peer) bool { return old.at == at }); i >= 0 {
			p = before[at.Host][i]
			before[at.Host] = slices.Delete(before[at.Host], i, i+1)
		}
		p.name = n.Name
		stopProbes(p.setAddresses(n.Storage))
		t.startProbes(p)
		t.peers[at.Host] = append(t.peers[at.Host], p)
	}
	for _, gone := range before {
		for _, p := range gone {
			stopProbes(p.paths)
		}
	}
	signal(t.unsaved)
	signal(t.changed)
}

// others returns the peers except this node, sorted by name. mu must be held.
func (t *Table) others() (peers []*peer) {
	for _, onHost := range t.peers {
		for _, p := range onHost {
			if p.at != t.cfg.Address {
				peers = append(peers, p)
			}
		}
	}
	slices.SortFunc(peers, comparePeers)
	return peers
}

// runRounds judges the probes once per round, while the node has storage addresses. It sleeps between
// rounds instead of using a ticker, so that the probes have a whole round to answer even after a pause.
func (t *Table) runRounds() {
	for {
		var due <-chan time.Time
		if t.Active() {
			due = time.After(roundTime)
		}
		select {
		case <-t.ctx.Done():
			return
		case <-t.wake:
		case <-due:
			reset(t.round(time.Now()))
		}
	}
}

// round ends one round of probes and starts the next. It returns the links that are on the wrong path.
func (t *Table) round(now time.Time) (strays []*link) {
	t.mu.Lock()
	defer t.mu.Unlock()
	changed := false
	for _, onHost := range t.peers {
		for _, p := range onHost {
			before := p.report()
			p.judge(now)
			if after := p.report(); !slices.Equal(before, after) {
				t.logSwitches(p, before, after)
				changed = true
			}
			for _, path := range p.paths {
				signal(path.due)
			}
		}
	}
	isolated := t.lan.isolated(now, t.others(), t.links.lastDelivery)
	if t.isolated.Swap(isolated) != isolated {
		t.cfg.Log.Info("the reachability of this node's main address has changed", "reachable", !isolated)
		changed = true
	}
	if !changed {
		return nil
	}
	signal(t.changed)
	signal(t.unsaved)
	return t.links.takeStrays(t.routeTo)
}

// logSwitches logs the paths of a peer that have failed, or that the node uses again after a failure.
func (t *Table) logSwitches(p *peer, before, after []inventory.NetworkPath) {
	for _, path := range after {
		was := inventory.PathUp
		if i := slices.IndexFunc(before, func(old inventory.NetworkPath) bool { return old.Address == path.Address }); i >= 0 {
			was = before[i].State
		}
		switch {
		case path.State == was:
		case path.State == inventory.PathFailed:
			t.cfg.Log.Warn("a network path has failed; using another one", "peer", p.at.String(), "path", path.Address)
		case path.State == inventory.PathUp:
			t.cfg.Log.Info("a network path is stable again", "peer", p.at.String(), "path", path.Address)
		}
	}
}

// signal sends on a channel with a capacity of 1, unless a signal is pending.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
