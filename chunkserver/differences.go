package chunkserver

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
)

// This file decides when the replicas are compared (compare.go), and reports their differences.

const (
	defaultScrubPeriod = 7 * 24 * time.Hour
	// comparisonsPerScrub is the number of times per scrub period at which routine comparisons run. One is
	// due after a scrub has begun, after a restart, after an interruption and while replicas differ.
	comparisonsPerScrub = 168
	// urgentComparePause is the interval at which requested comparisons run, and those that follow a repair.
	urgentComparePause = 2 * time.Second
	// maxNamedChunks bounds the chunks in a wire.Difference.
	maxNamedChunks = 8
)

// comparisons is the result of the last comparison of all local replicas.
type comparisons struct {
	verdict
	differences []wire.Difference // by copyset
}

// A compared is the result of the last comparison of one replica.
type compared struct {
	verdict
	scrub time.Time // the start of the scrub during which it ran

	// The last difference. A repair can end it before doctor looks, so it stays reported for recentDamage.
	difference wire.Difference
	found      time.Time
}

// compareReplicas runs the comparisons that are due, until the server stops.
func (s *Server) compareReplicas() {
	period := cmp.Or(s.cfg.Store.ScrubPeriod, defaultScrubPeriod) / comparisonsPerScrub
	results := make(map[chunk.CopysetID]compared)
	for lastRoutine := time.Now(); sleep.For(s.ctx, min(period, urgentComparePause)) == nil; {
		routine := time.Since(lastRoutine) >= period
		for _, c := range s.all() {
			result := results[c.id]
			if c.refreshComparison(&result, routine, min(period, time.Second)) {
				results[c.id] = result
				s.compared.Store(sumUp(results)) // at once, because the next copyset can take long
			}
		}

		s.compared.Store(sumUp(results))
		if routine {
			lastRoutine = time.Now()
		}
	}
}

// sumUp returns the report for some results.
func sumUp(results map[chunk.CopysetID]compared) *comparisons {
	total := new(comparisons)
	for _, r := range results {
		total.chunks += r.chunks
		total.differing += r.differing
		total.changing += r.changing
		justRepaired := r.difference.Outvoted != 0 && time.Since(r.found) < recentDamage
		if r.differing > 0 || justRepaired {
			total.differences = append(total.differences, r.difference)
		}
	}
	slices.SortFunc(total.differences, func(a, b wire.Difference) int { return cmp.Compare(a.Copyset, b.Copyset) })
	return total
}

// refreshComparison compares the replica if that is due, and reports whether it has changed last.
func (c *copyset) refreshComparison(last *compared, routine bool, pause time.Duration) (changed bool) {
	s := c.server
	if !c.isComparable() {
		changed = last.verdict != verdict{}
		last.verdict, last.scrub = verdict{}, time.Time{}
		return changed
	}

	scrub, epoch := s.store.Scrub().Began, c.inSyncEpoch()
	requested := c.compareRequested.Swap(false)
	outdated := last.differing > 0 || !last.scrub.Equal(scrub)
	reconfigured := last.differing > 0 && last.difference.Epoch != epoch
	if due := requested || reconfigured || routine && outdated; !due {
		return false
	}

	result, differing, err := c.compare(s.ctx, pause)
	if err != nil {
		s.log.Debug("cannot compare replicas, retrying", "copyset", c.id, "err", err)
		c.compareRequested.CompareAndSwap(false, requested)
		return false
	}
	last.verdict, last.scrub = result, scrub
	if len(differing) > 0 {
		last.difference = c.handleDifference(s.ctx, epoch, differing)
		last.found = time.Now()
	}
	return true
}

// isComparable reports whether the configuration lists this member as in sync, and has another member.
func (c *copyset) isComparable() bool {
	members := c.members.Load()
	if members == nil || len(*members) < 2 {
		return false
	}
	return slices.ContainsFunc(*members, func(m chunk.Member) bool { return m.Chunkserver == c.server.id && m.State == chunk.InSync })
}

// handleDifference prepares the repair of some chunks that differ, and returns the report for the leader. A secondary
// sees only two replicas, so it leaves the repair to the primary.
func (c *copyset) handleDifference(ctx context.Context, epoch chunk.Epoch, refs []chunk.Ref) wire.Difference {
	s := c.server
	d := wire.Difference{Copyset: c.id, Epoch: epoch, Chunks: slices.Clone(refs[:min(len(refs), maxNamedChunks)]), More: len(refs) > maxNamedChunks}
	c.mu.Lock()
	primary := c.core.Config().Primary
	c.mu.Unlock()

	var err error
	if primary == s.id {
		d.Outvoted, err = c.outvote(ctx, epoch, refs)
	} else {
		err = s.callPeer(ctx, primary, wire.KindCompare, c.id, nil)
	}
	if err != nil {
		s.log.Error("replicas differ, and cannot be repaired now", "copyset", c.id, "err", err)
	}
	return d
}

// requestComparison makes the comparison of a replica due, because the caller has found a difference.
func (s *Server) requestComparison(_ context.Context, id chunk.CopysetID) (none struct{}, err error) {
	c := s.known(id)
	if c == nil {
		return none, chunk.ErrNotReady
	}
	c.compareRequested.Store(true)
	return none, nil
}
