// Package detour decides what becomes of the data streams of a server that cannot reach a drive.
//
// A gateway retries a request for ever, and a load balancer takes the server for healthy. So a [Planner] looks for
// requests that keep failing, and probes the primaries of their copysets. If this server cannot reach one, the planner
// asks the other servers to probe it too:
//
//   - If another server does better, it becomes the detour. The planner interrupts the streams that wait, and the
//     server passes new streams on to the detour, until it reaches those primaries again.
//   - Otherwise the planner interrupts only the disks that wait, and refuses them while the primaries are unreachable.
//     A disk's own timeout runs only while that disk is disconnected.
//
// The package opens no connection itself.
package detour

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	interval = time.Second
	// suspectAfter is how long a request is retried before its primary is probed. A failover is usually faster.
	suspectAfter = 2 * time.Second
	// disconnectAfter is how long a disk's request is retried if no server reaches its primary.
	disconnectAfter = 10 * time.Second
	// refusalMemory is how long a disk stays refused after its last attempt to connect.
	refusalMemory = 10 * time.Minute
)

// errUnreachable is the reason to interrupt and refuse a disk that no server can serve.
var errUnreachable = errors.New("no server reaches a drive of this volume: run localsnap doctor")

// A Server is another metadata server.
type Server struct{ ID, Address string }

// Moved is the reason to interrupt a stream that another server can serve.
type Moved struct{ To Server }

func (m Moved) Error() string {
	return "this server cannot reach a drive, so the stream continues through server " + m.To.ID
}

// Blocked has the copysets whose primary a server cannot reach, each with that primary, or with 0 if it has none.
type Blocked map[chunk.CopysetID]chunk.ChunkserverID

func (b Blocked) has(id chunk.CopysetID) bool {
	_, blocked := b[id]
	return blocked
}

func (b Blocked) copysets() []chunk.CopysetID { return slices.Sorted(maps.Keys(b)) }

// Network probes the primaries of copysets. Its methods must return within seconds.
type Network interface {
	// Probe probes from this server.
	Probe(context.Context, []chunk.CopysetID) (Blocked, error)
	// Others returns the other servers.
	Others() []Server
	// Ask returns the result of another server's [Planner.Answer].
	Ask(context.Context, Server, []chunk.CopysetID) (Blocked, error)
}

// A Stream is an export that this server's own gateway serves.
type Stream struct {
	Disk string // identifies the disk across its connections; empty for a snapshot
	// Waits returns for how long requests have been retried, by copyset.
	Waits func() map[chunk.CopysetID]time.Duration
	// Interrupt gets a [Moved] or [errUnreachable], possibly several times. It must not block.
	Interrupt func(error)
}

// A Planner watches the streams of one server. It is safe for concurrent use.
type Planner struct {
	network Network

	mu      sync.Mutex
	streams map[*Stream]struct{}
	plan    plan
	refused map[string]refusal // by disk
}

// A plan is the result of a round of probes. It is immutable.
type plan struct {
	blocked Blocked
	detour  Server  // zero if no server does better
	remains Blocked // the copysets that the detour cannot reach either
}

// bypasses reports whether only the detour reaches a copyset.
func (p plan) bypasses(id chunk.CopysetID) bool {
	return p.detour != Server{} && p.blocked.has(id) && !p.remains.has(id)
}

// A refusal keeps a disk disconnected while a copyset is blocked.
type refusal struct {
	copyset chunk.CopysetID
	tried   time.Time
}

// New returns a planner without streams.
func New(network Network) *Planner {
	return &Planner{network: network, streams: make(map[*Stream]struct{}), refused: make(map[string]refusal)}
}

// Watch watches a stream until stop is called.
func (p *Planner) Watch(s Stream) (stop func()) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.streams[&s] = struct{}{}
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.streams, &s)
	}
}

// Detour returns the server to which new streams must be passed on, if there is one.
func (p *Planner) Detour() (to Server, exists bool) {
	to = p.current().detour
	return to, to != Server{}
}

// Drives returns the drives that this server is known not to reach, sorted.
func (p *Planner) Drives() []chunk.ChunkserverID {
	drives := slices.Compact(slices.Sorted(maps.Values(p.current().blocked)))
	return slices.DeleteFunc(drives, func(id chunk.ChunkserverID) bool { return id == 0 })
}

// Admit returns errUnreachable if a disk must stay disconnected.
func (p *Planner) Admit(disk string) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	r, refused := p.refused[disk]
	if !refused {
		return nil
	}
	r.tried = time.Now()
	p.refused[disk] = r
	return errUnreachable
}

// Answer probes some copysets for another server. It adds those that are blocked here, because the other server's
// streams would wait for them too.
func (p *Planner) Answer(ctx context.Context, copysets []chunk.CopysetID) (Blocked, error) {
	return p.network.Probe(ctx, slices.Concat(copysets, p.current().blocked.copysets()))
}

func (p *Planner) current() plan {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.plan
}

// Run plans until ctx ends. It sends nothing while no request waits and no copyset is blocked.
func (p *Planner) Run(ctx context.Context) {
	for sleep.For(ctx, sleep.UntilNext(interval)) == nil {
		next, err := p.survey(ctx, p.suspects())
		if err == nil { // otherwise there is no leader, and the streams end with their leases
			p.adopt(next)
		}
	}
}

// suspects returns the copysets to probe: those for which a stream waits, or would wait if it were served here.
func (p *Planner) suspects() (copysets []chunk.CopysetID) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for s := range p.streams {
		for id, waited := range s.Waits() {
			if waited >= suspectAfter {
				copysets = append(copysets, id)
			}
		}
	}
	for _, r := range p.refused {
		copysets = append(copysets, r.copyset)
	}
	for id := range p.plan.blocked {
		if p.plan.bypasses(id) {
			copysets = append(copysets, id)
		}
	}

	slices.Sort(copysets)
	return slices.Compact(copysets)
}

// adopt makes a plan the current one, and interrupts the streams that it affects.
func (p *Planner) adopt(next plan) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.plan = next
	maps.DeleteFunc(p.refused, func(_ string, r refusal) bool {
		return !next.blocked.has(r.copyset) || time.Since(r.tried) > refusalMemory
	})

	for s := range p.streams {
		for id, waited := range s.Waits() {
			diskIsStuck := s.Disk != "" && waited >= disconnectAfter
			switch {
			case next.bypasses(id):
				s.Interrupt(Moved{next.detour})
			case next.blocked.has(id) && diskIsStuck:
				p.refused[s.Disk] = refusal{copyset: id, tried: time.Now()}
				s.Interrupt(errUnreachable)
			}
		}
	}
}
