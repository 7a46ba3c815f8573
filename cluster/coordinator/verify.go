package coordinator

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
)

const (
	// verifyTime is how long replicas may take to converge before they are reported as different.
	// Members apply purges at different moments, and a copyset under writes is rarely at the same
	// LSN everywhere.
	verifyTime = 5 * time.Second
	// verifyPause is the interval between comparisons.
	verifyPause = 100 * time.Millisecond
)

// Verify compares the in-sync replicas of every copyset, and starts the repair of those that differ.
func (c *Coordinator) Verify(ctx context.Context) (map[chunk.CopysetID]cluster.Verdict, error) {
	l, err := c.current()
	if err != nil {
		return nil, err
	}
	ctx, done := l.within(ctx)
	defer done()
	verdicts, err := l.chunkservers.verify(ctx)
	l.chunkservers.requestComparisons(ctx, verdicts)
	return verdicts, err
}

// requestComparisons makes the primaries of the differing copysets locate the chunks, and look for a majority. A
// primary that misses the request does so with its next scrub.
func (cs *chunkservers) requestComparisons(ctx context.Context, verdicts map[chunk.CopysetID]cluster.Verdict) {
	cs.mu.Lock()
	configs, sessions := cs.fleet.Copysets(), cs.connected()
	cs.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, verifyTime)
	defer cancel()
	for _, config := range configs {
		primary := sessions[config.Primary]
		if verdicts[config.ID] != cluster.Differing || primary == nil {
			continue
		}
		if err := wire.Ask(ctx, primary.conn, wire.KindCompare, config.ID, nil); err != nil {
			cs.log.Debug("cannot request a comparison", "copyset", config.ID, "err", err)
		}
	}
}

// verify repeats the comparison until all replicas are identical, or verifyTime has passed.
func (cs *chunkservers) verify(parent context.Context) (map[chunk.CopysetID]cluster.Verdict, error) {
	ctx, cancel := context.WithTimeout(parent, verifyTime)
	defer cancel()
	verdicts := make(map[chunk.CopysetID]cluster.Verdict)
	for {
		configs, request, err := cs.toVerify(parent) // the end of verifyTime must not discard the verdicts
		if err != nil {
			return nil, err
		}
		copies := cs.digests(ctx, request)
		if ctx.Err() != nil && len(verdicts) > 0 {
			return verdicts, nil // this round timed out
		}
		again := false
		for _, config := range configs {
			if verdicts[config.ID] != cluster.Identical {
				verdicts[config.ID] = judge(config, copies)
				again = again || verdicts[config.ID] != cluster.Identical
			}
		}
		if !again || sleep.For(ctx, verifyPause) != nil {
			return verdicts, nil
		}
	}
}

// toVerify returns the copysets that have members, and the request for their digests.
func (cs *chunkservers) toVerify(ctx context.Context) (configs []chunk.Copyset, request wire.Digest, err error) {
	err = cs.node.Read(ctx, func(state *fsm.State) error {
		configs = slices.DeleteFunc(state.AllCopysets(), func(c chunk.Copyset) bool { return len(c.Members) == 0 })
		request = wire.Digest{Copysets: state.FirstRange().Count, Roots: state.Roots(), Ranges: state.RootRanges()}
		return nil
	})
	return configs, request, err
}

// copyID identifies one replica.
type copyID struct {
	id      chunk.ChunkserverID
	copyset chunk.CopysetID
}

// digests fetches the replica digests from every connected chunkserver.
func (cs *chunkservers) digests(ctx context.Context, request wire.Digest) map[copyID]wire.Digested {
	cs.mu.Lock()
	sessions := cs.connected()
	cs.mu.Unlock()
	copies := make(map[copyID]wire.Digested)
	var mu sync.Mutex
	var asking sync.WaitGroup
	for id, s := range sessions {
		asking.Go(func() {
			var sums []wire.Digested
			if err := wire.Ask(ctx, s.conn, wire.KindDigest, request, &sums); err != nil {
				cs.log.Debug("cannot fetch replica digests", "chunkserver", id, "err", err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			for _, sum := range sums {
				copies[copyID{id, sum.Copyset}] = sum
			}
		})
	}
	asking.Wait()
	return copies
}

// judge compares the in-sync replicas of one copyset.
func judge(config chunk.Copyset, copies map[copyID]wire.Digested) cluster.Verdict {
	verdict := cluster.Identical
	members := fleet.InSync(config)
	first := copies[copyID{members[0].Chunkserver, config.ID}]
	for _, m := range members {
		copy, ok := copies[copyID{m.Chunkserver, config.ID}]
		switch {
		case !ok:
			return cluster.Unheard
		case !copy.Settled || copy.LSN != first.LSN:
			verdict = cluster.Unsettled
		case copy != first && verdict == cluster.Identical:
			verdict = cluster.Differing
		}
	}
	return verdict
}
