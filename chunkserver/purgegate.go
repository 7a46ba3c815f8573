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
// the primary defers purges for as long as the member is pulling. The retry of a failed attempt
// counts as a repeated pass too. Purges are not deferred during the first attempt's copy, which
// can take hours, nor for a member that cannot pull for lack of space. The gate affects only
// progress: the replicas converge whatever it lets through.
type purgeGate struct {
	mu      sync.Mutex
	resyncs map[resyncID]*resyncProgress
}

// resyncID identifies a resync. Rounds are counted per member, so two members can share a Stream.
type resyncID struct {
	member chunk.ChunkserverID
	wire.Stream
}

type resyncProgress struct {
	passes   int
	position chunk.Ref // of the latest survey
	pulls    int       // in flight
	pulled   time.Time // when the latest pull ended
	seen     time.Time // when the latest request arrived
}

// progress returns the record of a resync. g.mu must be held.
func (g *purgeGate) progress(id resyncID) *resyncProgress {
	p := g.resyncs[id]
	if p == nil {
		maps.DeleteFunc(g.resyncs, func(_ resyncID, p *resyncProgress) bool { return time.Since(p.seen) > resyncExpiry })
		if g.resyncs == nil {
			g.resyncs = make(map[resyncID]*resyncProgress)
		}
		p = new(resyncProgress)
		g.resyncs[id] = p
	}
	p.seen = time.Now()
	return p
}

// surveyed records a survey. One that does not advance starts a new pass.
func (g *purgeGate) surveyed(member chunk.ChunkserverID, req wire.Survey) {
	g.mu.Lock()
	defer g.mu.Unlock()
	p := g.progress(resyncID{member, req.Stream})
	if req.After.Compare(p.position) <= 0 {
		p.passes++
	}
	p.position = req.After
}

// pulling records a pull, which lasts until the caller calls done.
func (g *purgeGate) pulling(member chunk.ChunkserverID, stream wire.Stream) (done func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	p := g.progress(resyncID{member, stream})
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
	for id, p := range g.resyncs {
		if p.passes > undisturbedPasses && (p.pulls > 0 || time.Since(p.pulled) < pullLinger) {
			return fmt.Errorf("%w: purges wait for the resync of copyset %d", chunk.ErrNotReady, id.Copyset)
		}
	}
	return nil
}
