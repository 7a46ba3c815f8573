package chunkserver

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
)

// The scrub verifies blocks against the local index, which cannot show that a replica has missed or
// invented a change. So with each scrub, a chunkserver also compares the digests of its replicas with
// those of other members, chunk by chunk.

const (
	// compareRetries is the number of further attempts at a chunk that changed during its comparison.
	compareRetries = 5
	// maxChanging bounds the chunks of a copyset that await those attempts.
	maxChanging = 1 << 16
	// surveyCost is the cost of comparing one chunk, in bytes of the background rate limit.
	surveyCost = 32 << 10
	// maxLoggedDifferences bounds the log lines of one comparison.
	maxLoggedDifferences = 8
)

// A verdict counts the chunks of a comparison.
type verdict struct {
	chunks    uint64 // compared
	differing uint64 // subset of chunks
	changing  uint64 // not compared, because they changed during every attempt
}

// compare compares the local replica with the primary's or, on the primary, with all others that are in
// sync, and returns the chunks that differ. It waits for pause before each attempt at the chunks that have changed.
func (c *copyset) compare(ctx context.Context, pause time.Duration) (result verdict, refs []chunk.Ref, err error) {
	partners := c.partners(chunk.InSync)
	if len(partners) == 0 {
		return result, nil, errors.New("no other member is in sync")
	}
	differing := make(map[chunk.Ref]bool)
	for _, id := range partners {
		with := comparison{copyset: c, peer: id, differing: differing}
		if err := with.run(ctx, pause); err != nil {
			return result, nil, err
		}
		result.chunks = max(result.chunks, with.chunks)
		result.changing = max(result.changing, with.skipped+uint64(len(with.changing)))
	}
	result.differing = uint64(len(differing))
	return result, slices.SortedFunc(maps.Keys(differing), chunk.Ref.Compare), nil
}

// A comparison is one pass over a copyset with one peer.
type comparison struct {
	*copyset
	peer chunk.ChunkserverID

	chunks    uint64             // compared
	differing map[chunk.Ref]bool // of those
	changing  []chunk.Ref        // changed during their last comparison
	skipped   uint64             // like changing, beyond maxChanging
}

func (p *comparison) run(ctx context.Context, pause time.Duration) error {
	for req, more := (wire.PeekLayers{}), true; more; {
		var err error
		if req.After, more, err = p.step(ctx, req); err != nil {
			return err
		}
	}
	for retry := 0; retry < compareRetries && len(p.changing) > 0; retry++ {
		if err := sleep.For(ctx, pause); err != nil {
			return err
		}
		refs := p.changing
		p.changing = nil
		for _, ref := range refs { // one at a time, which leaves the least time for a change
			if _, _, err := p.step(ctx, wire.PeekLayers{Chunks: []chunk.Ref{ref}}); err != nil {
				return err
			}
		}
	}
	return nil
}

// step compares the chunks that both members list for req. It returns the last of them, if any.
func (p *comparison) step(ctx context.Context, req wire.PeekLayers) (last chunk.Ref, some bool, err error) {
	s := p.server
	w, err := p.watch(ctx, func(chunk.Ref) bool { return true })
	if err != nil {
		return last, false, err
	}
	defer p.unwatch(w)
	req.Peek = w.Peek
	var theirs wire.PeekedLayers
	if err := s.callPeer(ctx, p.peer, wire.KindPeekLayers, req, &theirs); err != nil {
		return last, false, err
	}
	ours, err := s.layers(&req)
	if err != nil {
		return last, false, err
	}
	pairs := pairSurveys(ours, theirs.Chunks)
	refs := slices.SortedFunc(maps.Keys(pairs), chunk.Ref.Compare)
	err = p.whenPassed(ctx, w, theirs.Until, func() error {
		for _, ref := range refs {
			p.judge(ref, pairs[ref], w.changes[ref] != nil)
		}
		return nil
	})
	if err != nil || len(refs) == 0 {
		return last, false, err
	}
	p.unwatch(w)
	return refs[len(refs)-1], true, s.pace.wait(ctx, surveyCost*len(refs))
}

// pairSurveys returns the layers on both sides of each chunk, up to the end of the shorter list.
func pairSurveys(ours, theirs []chunk.Survey) map[chunk.Ref][2][]chunk.LayerSurvey {
	beyond := func(ref chunk.Ref, list []chunk.Survey) bool {
		return len(list) > 0 && ref.Compare(list[len(list)-1].Ref) > 0
	}
	pairs := make(map[chunk.Ref][2][]chunk.LayerSurvey)
	for side, list := range [][]chunk.Survey{ours, theirs} {
		for _, c := range list {
			if !beyond(c.Ref, ours) && !beyond(c.Ref, theirs) {
				pair := pairs[c.Ref]
				pair[side] = c.Layers
				pairs[c.Ref] = pair
			}
		}
	}
	return pairs
}

// judge records the result for one chunk. One with lost records is about to change.
func (p *comparison) judge(ref chunk.Ref, pair [2][]chunk.LayerSurvey, changed bool) {
	lost := slices.ContainsFunc(slices.Concat(pair[:]...), func(l chunk.LayerSurvey) bool { return l.Fresh != 0 })
	switch {
	case sameDigests(pair[0], pair[1]) && !lost:
		p.chunks++
	case (changed || lost) && len(p.changing) < maxChanging:
		p.changing = append(p.changing, ref)
	case changed || lost:
		p.skipped++
	default:
		p.chunks++
		p.differing[ref] = true
		if len(p.differing) <= maxLoggedDifferences {
			p.server.log.Error("replicas differ", "copyset", p.id, "chunk", ref, "chunkserver", p.peer)
		}
	}
}

// sameDigests reports whether two replicas of a chunk have the same layers.
func sameDigests(ours, theirs []chunk.LayerSurvey) bool {
	return slices.EqualFunc(ours, theirs, func(a, b chunk.LayerSurvey) bool { return a.Seq == b.Seq && a.Digest == b.Digest })
}
