package chunkserver

import (
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

const (
	// undisturbedPasses is the number of passes over a copyset that a resync needs if nothing is
	// purged: one to claim space, and one to copy.
	undisturbedPasses = 2
	// pullLinger is how long the gate stays closed after a pull. It bridges the gaps within a
	// resync, but not the backoff of a resync that keeps failing.
	pullLinger = 500 * time.Millisecond
	// resyncExpiry is the idle time after which the gate forgets a resync.
	resyncExpiry = time.Minute
)

// A purgeGate lets resyncs finish while snapshots rotate. It belongs to a copyset's primary.
//
// A syncing member compares a chunk again if the chunk was purged during a pass. If purges come
// more often than a pass takes, the resync never ends. So once a member has had to repeat a pass,
// the primary defers purges for as long as the member is pulling. Purges are never deferred
// during the first copy, which can take hours, nor for a member that cannot pull for lack of
// space. The gate affects only progress: the replicas converge whatever it lets through.
type purgeGate struct {
	mu      sync.Mutex
	resyncs map[wire.Stream]*resyncProgress
}

type resyncProgress struct {
	passes   int
	position chunk.Ref // of the latest survey
	pulls    int       // in flight
	pulled   time.Time // when the latest pull ended
	seen     time.Time // when the latest request arrived
}

// progress returns the record of a stream. g.mu must be held.
func (g *purgeGate) progress(stream wire.Stream) *resyncProgress {
	p := g.resyncs[stream]
	if p == nil {
		maps.DeleteFunc(g.resyncs, func(_ wire.Stream, p *resyncProgress) bool { return time.Since(p.seen) > resyncExpiry })
		if g.resyncs == nil {
			g.resyncs = make(map[wire.Stream]*resyncProgress)
		}
		p = new(resyncProgress)
		g.resyncs[stream] = p
	}
	p.seen = time.Now()
	return p
}

// surveyed records a survey. One that does not advance starts a new pass.
func (g *purgeGate) surveyed(req wire.Survey) {
	g.mu.Lock()
	defer g.mu.Unlock()
	p := g.progress(req.Stream)
	if req.After.Compare(p.position) <= 0 {
		p.passes++
	}
	p.position = req.After
}

// pulling records a pull, which lasts until the caller calls done.
func (g *purgeGate) pulling(stream wire.Stream) (done func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	p := g.progress(stream)
	p.pulls++
	return func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		p.pulls--
		p.pulled = time.Now()
	}
}

// admit returns chunk.ErrNotReady if op is a purge that must be retried later. The purge of a
// deleted volume always passes: it leaves nothing to compare, and the disks may need its space.
func (g *purgeGate) admit(op *chunk.Op) error {
	if op.Kind != chunk.OpPurge || len(op.Views) == 0 {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for stream, p := range g.resyncs {
		if p.passes > undisturbedPasses && (p.pulls > 0 || time.Since(p.pulled) < pullLinger) {
			return fmt.Errorf("%w: purges wait for the resync of copyset %d", chunk.ErrNotReady, stream.Copyset)
		}
	}
	return nil
}
