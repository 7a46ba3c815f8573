package coordinator

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// Most purges concern few of their volume's copysets. So the leader first asks each primary, in one request, which
// of its copysets are clean: a purge would select no chunk there.

// findCleanTimeout bounds the time for which a slow primary delays the purge in the copysets of the others.
const findCleanTimeout = time.Second

// copysetsToVisit returns the job's copysets, except those that their primaries report as clean.
func (p *purging) copysetsToVisit(ctx context.Context) (remaining []chunk.CopysetID) {
	var clean map[chunk.CopysetID]bool
	if !p.job.Volume.Superseded() { // otherwise every copyset needs its tombstones
		clean = p.findClean(ctx)
	}

	for id := p.copysets.First; id < p.copysets.End(); id++ {
		if !clean[id] {
			remaining = append(remaining, id)
		}
	}
	return remaining
}

// findClean asks the primaries. One that fails has no clean copyset.
func (p *purging) findClean(ctx context.Context) map[chunk.CopysetID]bool {
	ctx, cancel := context.WithTimeout(ctx, findCleanTimeout)
	defer cancel()

	var mu sync.Mutex
	var asking sync.WaitGroup
	clean := make(map[chunk.CopysetID]bool, p.copysets.Count)
	for primary, epochs := range p.chunkservers.byPrimary(p.copysets) {
		if p.purgeRequests.Acquire(ctx, 1) != nil {
			break
		}
		asking.Go(func() {
			defer p.purgeRequests.Release(1)
			var reply []chunk.CopysetID
			req := wire.FindClean{Copysets: epochs, Volume: p.job.Volume.ID, Ranges: p.job.Ranges}
			if wire.Ask(ctx, primary.conn, wire.KindFindClean, req, &reply) != nil {
				return
			}

			mu.Lock()
			defer mu.Unlock()
			for id := range epochs {
				clean[id] = slices.Contains(reply, id)
			}
		})
	}
	asking.Wait()
	return clean
}

// byPrimary returns the epochs of a range's copysets, grouped by their connected primaries.
func (cs *chunkservers) byPrimary(r chunk.CopysetRange) map[*chunkserver]map[chunk.CopysetID]chunk.Epoch {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	epochs := make(map[*chunkserver]map[chunk.CopysetID]chunk.Epoch)
	for _, c := range r.Of(cs.fleet.Copysets()) {
		primary := cs.chunkserver(c.Primary)
		if primary == nil {
			continue
		}
		if epochs[primary] == nil {
			epochs[primary] = make(map[chunk.CopysetID]chunk.Epoch)
		}
		epochs[primary][c.ID] = c.Epoch
	}
	return epochs
}
