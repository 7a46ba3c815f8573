package netpath

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster/address"
)

// This file chooses the paths from the results of the probes. It has no clock and no connection.

const (
	// Each path is probed once per roundTime. It fails when it has missed maxMissed rounds in which another
	// path answered, which is 0.8 to 1 s after a cut. That leaves TCP the time to retransmit a probe twice,
	// and a chunkserver the time to reconnect before the leader's patience of 2 s ends.
	roundTime = 200 * time.Millisecond
	maxMissed = 4

	// A path that has failed must answer for minHold before connections return to it. Each further failure
	// within flapMemory of the last one adds holdStep, up to maxHold.
	minHold    = time.Minute
	holdStep   = 30 * time.Second
	maxHold    = 10 * time.Minute
	flapMemory = 2 * maxHold

	// proofLife is how long a delivery on the main network shows that the node is connected to it.
	proofLife = 10 * time.Second
)

// A class is a kind of connection.
type class int

const (
	control class = iota // to a metadata server; prefers the main address
	data                 // to a chunkserver; prefers a storage address
)

// A peer is a node with storage addresses.
type peer struct {
	name   string
	at     address.HostPort // its main address and API port
	paths  []*path          // the main one first
	chosen [data + 1]*path  // by class
	quiet  int              // consecutive rounds in which no path has answered
}

// A path is one address of a peer.
type path struct {
	storage netip.Addr // zero for the main address

	answered bool // in the current round
	reached  bool // it has ever answered
	up       bool // it has answered since it last failed, and since the peer was last silent
	missed   int  // consecutive rounds in which only other paths have answered

	upSince  time.Time
	hold     time.Duration // how long it must be up before it is preferred again; 0 once it has been
	failures int           // recent ones
	failedAt time.Time

	due  chan struct{}      // signals that the next probe is due
	stop context.CancelFunc // ends the probes; nil before they start
}

func newPath(storage netip.Addr) *path { return &path{storage: storage, due: make(chan struct{}, 1)} }

func newPeer(at address.HostPort) *peer {
	main := newPath(netip.Addr{})
	return &peer{at: at, paths: []*path{main}, chosen: [...]*path{main, main}}
}

func comparePeers(a, b *peer) int { return cmp.Compare(a.name, b.name) }

func (p *peer) main() *path { return p.paths[0] }

// silent reports whether no path answers, because the peer is down or paused.
func (p *peer) silent() bool { return p.quiet > maxMissed }

func (p *path) failed() bool { return p.missed >= maxMissed }

func (p *path) suits(c class) bool { return p.storage.IsValid() == (c == data) }

// setAddresses replaces the peer's storage addresses, and returns the paths that are gone.
func (p *peer) setAddresses(storage []netip.Addr) (gone []*path) {
	gone, p.paths = p.paths[1:], []*path{p.main()}
	for _, a := range storage {
		next := newPath(a)
		if i := slices.IndexFunc(gone, func(old *path) bool { return old.storage == a }); i >= 0 {
			next = gone[i]
			gone = slices.Delete(gone, i, i+1)
		}
		p.paths = append(p.paths, next)
	}
	for c, chosen := range p.chosen {
		if slices.Contains(gone, chosen) {
			p.chosen[c] = p.main()
		}
	}
	return gone
}

// judge ends a round, and chooses the paths.
func (p *peer) judge(now time.Time) {
	p.quiet++
	if slices.ContainsFunc(p.paths, func(path *path) bool { return path.answered }) {
		p.quiet = 0
	}
	for _, path := range p.paths {
		switch {
		case path.answered:
			path.recordAnswer(now)
		case p.quiet == 0:
			path.recordMiss(now)
		case p.silent(): // the fault is not the path's, so it gets no hold if it is the last to return
			path.up = false
		}
	}
	p.choose(control)
	p.choose(data)
	for _, path := range p.paths {
		path.answered = false
	}
}

func (p *path) recordAnswer(now time.Time) {
	if !p.up {
		p.up, p.upSince = true, now
	}
	p.reached, p.missed = true, 0
	if now.Sub(p.upSince) >= p.hold {
		p.hold = 0
	}
}

func (p *path) recordMiss(now time.Time) {
	p.missed++
	if !p.failed() || !p.up {
		return
	}
	if now.Sub(p.failedAt) > flapMemory {
		p.failures = 0
	}
	p.up, p.failedAt = false, now
	p.hold = min(maxHold, minHold+time.Duration(p.failures)*holdStep)
	p.failures++
}

// choose leaves a failed path for the best one that has answered, and returns to a preferred one that is stable.
func (p *peer) choose(c class) {
	current := p.chosen[c]
	var best *path
	for _, path := range p.paths {
		if path.answered && (best == nil || path.rank(c) < best.rank(c)) {
			best = path
		}
	}
	switch {
	case best == nil:
	case current.failed(), !current.suits(c) && best.suits(c) && best.hold == 0:
		p.chosen[c] = best
	}
}

// rank orders the paths for a class, the best first. Stability counts more than the preference.
func (p *path) rank(c class) (rank int) {
	if p.hold > 0 {
		rank += 2
	}
	if !p.suits(c) {
		rank++
	}
	return rank
}

// report describes the paths whose state is known. A storage address that has never answered is no path: in a
// mesh, it belongs to the cable of another pair.
func (p *peer) report() (paths []inventory.NetworkPath) {
	for _, path := range p.paths {
		r := inventory.NetworkPath{Node: p.name, Address: p.at.Host, Data: p.chosen[data] == path, Control: p.chosen[control] == path}
		if path.storage.IsValid() {
			r.Address, r.Storage = path.storage.String(), true
		}
		switch {
		case path.up && path.hold == 0:
			r.State = inventory.PathUp
		case path.up:
			r.State = inventory.PathRecovering
		case path.failed() && !p.silent() && (path.reached || !r.Storage):
			r.State = inventory.PathFailed
		default:
			continue
		}
		paths = append(paths, r)
	}
	return paths
}

// onFallback reports whether data uses the main address only because a storage path has failed.
func (p *peer) onFallback() bool {
	return p.chosen[data] == p.main() && slices.ContainsFunc(p.paths[1:], func(path *path) bool { return path.reached })
}

// A lanWatch decides whether this node is cut off from the main network.
type lanWatch struct {
	answered time.Time // when a peer last answered at its main address
	proven   time.Time // when another machine last acknowledged data on the main network
	verdict  bool
	cutOff   bool // verdict is true, and no main path has returned yet
}

// isolated updates and returns the verdict after a round. lastDelivery is only called when it matters.
func (w *lanWatch) isolated(now time.Time, peers []*peer, lastDelivery func(now time.Time) time.Time) bool {
	failed, stable, recovering := 0, 0, 0
	for _, p := range peers {
		switch main := p.main(); {
		case p.silent():
		case main.failed():
			failed++
		case main.up && main.hold == 0:
			stable++
		case main.up:
			recovering++
		}
		if p.quiet == 0 && p.main().missed == 0 {
			w.answered = now
		}
	}
	switch {
	case stable > 0, failed+recovering == 0:
		w.verdict = false
	case recovering > 0: // a flapping link must not attract primaries, so the verdict stays
	case failed > 1:
		w.verdict = true
	default:
		// With one peer, the fault may be at either end. Traffic with a witness or a client machine tells.
		// The cut happened within a round of the last answer, so only later deliveries count.
		if delivered := lastDelivery(now); delivered.After(w.proven) {
			w.proven = delivered
		}
		w.verdict = w.proven.Before(w.answered.Add(roundTime)) || now.Sub(w.proven) > proofLife
	}
	w.cutOff = w.verdict && recovering == 0
	return w.verdict
}
