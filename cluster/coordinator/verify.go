package coordinator

import (
	"context"
	"crypto/subtle"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/fleet"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// verifyTime is how long replicas may take to converge before they are reported as different.
	// Members apply purges at different moments, and a copyset under writes is rarely at the same
	// LSN everywhere.
	verifyTime = 5 * time.Second
	// verifyPause is the interval between comparisons.
	verifyPause = 100 * time.Millisecond
	// volumesPerDigest keeps a request for digests within the size of a message.
	volumesPerDigest = 16 << 10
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
	var requests []wire.Digest
	err := cs.node.Read(parent, func(state *fsm.State) error {
		requests = digestRequests(state, volumesPerDigest)
		return nil
	})
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(parent, verifyTime)
	defer cancel()
	verdicts := make(map[chunk.CopysetID]cluster.Verdict)
	for {
		configs, err := cs.toVerify(parent) // the end of verifyTime must not discard the verdicts
		if err != nil {
			return nil, err
		}
		copies := cs.digests(ctx, requests)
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

// toVerify returns the copysets that have members.
func (cs *chunkservers) toVerify(ctx context.Context) (configs []chunk.Copyset, err error) {
	err = cs.node.Read(ctx, func(state *fsm.State) error {
		configs = slices.DeleteFunc(state.AllCopysets(), func(c chunk.Copyset) bool { return len(c.Members) == 0 })
		return nil
	})
	return configs, err
}

// digestRequests returns one or more requests, which cover each volume once.
func digestRequests(state *fsm.State, volumesEach int) (requests []wire.Digest) {
	begin := func() wire.Digest {
		requests = append(requests, wire.Digest{
			Copysets: state.FirstRange().Count,
			Roots:    make(map[chunk.VolumeID]chunk.VolumeID),
			Ranges:   make(map[chunk.VolumeID]chunk.CopysetRange),
		})
		return requests[len(requests)-1]
	}

	request := begin()
	for v := range state.Volumes() {
		if len(request.Roots) == volumesEach {
			request = begin()
		}
		request.Roots[v.ID] = v.Root
		if v.Range != (chunk.CopysetRange{}) {
			request.Ranges[v.Root] = v.Range
		}
	}
	return requests
}

// copyID identifies one replica.
type copyID struct {
	id      chunk.ChunkserverID
	copyset chunk.CopysetID
}

// digests fetches the replica digests from every connected chunkserver.
func (cs *chunkservers) digests(ctx context.Context, requests []wire.Digest) map[copyID]wire.Digested {
	cs.mu.Lock()
	sessions := cs.connected()
	cs.mu.Unlock()
	copies := make(map[copyID]wire.Digested)
	var mu sync.Mutex
	var asking sync.WaitGroup
	for id, s := range sessions {
		asking.Go(func() {
			sums, err := askDigests(ctx, s.conn, requests)
			if err != nil {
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

// askDigests returns the digests of one chunkserver's replicas, over the volumes of all requests.
func askDigests(ctx context.Context, conn *wire.Conn, requests []wire.Digest) (sums []wire.Digested, err error) {
	for i, request := range requests {
		var parts []wire.Digested
		if err := wire.Ask(ctx, conn, wire.KindDigest, request, &parts); err != nil {
			return nil, err
		}
		if i == 0 {
			sums = parts
		} else {
			addDigests(sums, parts)
		}
	}
	return sums, nil
}

// addDigests adds the digests of further volumes to sums. A sum stays settled only if its replica has not changed.
func addDigests(sums, parts []wire.Digested) {
	byCopyset := make(map[chunk.CopysetID]wire.Digested)
	for _, part := range parts {
		byCopyset[part.Copyset] = part
	}

	for i := range sums {
		sum, part := &sums[i], byCopyset[sums[i].Copyset]
		sum.Settled = sum.Settled && part.Settled && part.LSN == sum.LSN
		sum.Layers += part.Layers
		subtle.XORBytes(sum.Sum[:], sum.Sum[:], part.Sum[:])
	}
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
