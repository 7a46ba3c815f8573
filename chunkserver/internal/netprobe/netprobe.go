// Package netprobe measures the network between machines. It only collects figures: package doctor judges
// them, and no failover depends on them.
//
// One chunkserver of each machine probes the next three machines in the order of their addresses, so the
// cost per machine does not grow with the cluster. A probe opens its own connections, and sends only
// handshakes and pings, which all versions answer (probe.go). The last probes of a link are summarized
// for the heartbeat (link.go), together with the machine's other traffic (traffic.go).
package netprobe

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/meter"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/hosts"
)

const (
	// maxLinks is the number of machines that one machine probes.
	maxLinks = 3
	// A link is probed every calmPeriod, and every period while its state is unclear.
	period     = 2 * time.Second
	calmPeriod = 10 * time.Second
)

// A Peer is a chunkserver of the cluster.
type Peer struct {
	ID      chunk.ChunkserverID
	Address string
	Silent  bool // it does not answer pings
}

// A Prober probes the links of one chunkserver. The zero value is ready.
type Prober struct {
	mu     sync.Mutex
	report []meter.Link
}

// Config describes the chunkserver that probes.
type Config struct {
	Self  Peer
	Hello wire.Hello // its Session must differ from those of all other connections
	Dial  wire.Dialer
	Peers func() []Peer // returns the other chunkservers
}

// Run probes until ctx is canceled. It runs one probe at a time, so that they do not slow each other.
func (p *Prober) Run(ctx context.Context, cfg Config) {
	tick := time.NewTicker(period)
	defer tick.Stop()
	var links map[string]*link // by host
	var load traffic
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		current := make(map[string]*link)
		var report []meter.Link
		for _, to := range targets(cfg.Self, cfg.Peers()) {
			host := hosts.Of(to.Address)
			l := cmp.Or(links[host], new(link))
			current[host] = l
			if l.due(time.Now(), to) {
				l.record(time.Now(), cfg.probe(ctx, to))
			}
			if !l.local {
				report = append(report, l.summary(to.ID))
			}
		}
		links = current
		if len(report) > 0 {
			load.record(time.Now(), readCounters())
		}
		p.publish(report, load.peak())
	}
}

func (p *Prober) publish(report []meter.Link, traffic uint64) {
	for i := range report {
		report[i].Traffic = traffic
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.report = report
}

// Links returns the state of each link, without the field Silent.
func (p *Prober) Links() []meter.Link {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.report)
}

// targets returns the peers that self probes. They are none unless it represents its machine.
func targets(self Peer, peers []Peer) (chosen []Peer) {
	own := hosts.Of(self.Address)
	representatives := map[string]Peer{own: self}
	for _, p := range peers {
		host := hosts.Of(p.Address)
		if other, ok := representatives[host]; !ok || p.precedes(other) {
			representatives[host] = p
		}
	}
	if representatives[own] != self {
		return nil
	}
	others := hosts.Ring(maps.Keys(representatives), own)[1:]
	for _, host := range others[:min(maxLinks, len(others))] {
		chosen = append(chosen, representatives[host])
	}
	return chosen
}

// precedes reports whether p is the better representative of a machine. The newest chunkserver is the
// least likely to be a dead drive that is still listed.
func (p Peer) precedes(other Peer) bool {
	if p.Silent != other.Silent {
		return other.Silent
	}
	return p.ID > other.ID
}
