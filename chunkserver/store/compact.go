package store

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Small writes scatter a part over many slots. Compaction gathers its newest blocks in one slot, so
// that a sequential read takes one request again, and packs its older blocks, so that their slots
// become free. It changes only locations, so it is local to a replica and needs no journal record.
// If that suffices, it moves only the displaced blocks (relocate.go).
//
// Checkpoints list the candidates (package index, scattered.go). Slightly scattered parts are
// compacted only while the store is idle and has too many holes.

const (
	// Rates of compaction, in bytes per second, without and with concurrent writes.
	idleCompaction = 32 << 20
	busyCompaction = 1 << 20
	// wasteShare is the number of blocks in use per hole at which holes are worth compacting. Writes
	// keep them fewer, but a large deletion may not be followed by any.
	wasteShare = 12
	// compactBatch is the number of chunks that are compacted between two updates of the list.
	compactBatch = 64
	// maxCompactedEntries bounds the layers of a part whose blocks are moved together.
	maxCompactedEntries = 128
)

// compactor is the state of a store's compaction.
type compactor struct {
	hurried atomic.Int32  // calls of Compact in progress, which lift the rate limit
	moved   atomic.Uint64 // blocks since Open

	mu           sync.Mutex   // held during a batch
	last         [2]chunk.Ref // the last candidate of each index.List
	lastingHoles int64        // see wasteful
}

// Compact compacts all scattered parts without a rate limit, and takes a checkpoint. The store also
// compacts automatically.
func (s *Store) Compact(ctx context.Context) error {
	if err := s.Checkpoint(ctx); err != nil {
		return err
	}
	s.compactor.hurried.Add(1)
	defer s.compactor.hurried.Add(-1)
	for more := true; more; {
		var err error
		if more, err = s.compactSome(ctx, true, func(int) error { return ctx.Err() }); err == nil {
			err = s.Checkpoint(ctx)
		}
		if err != nil {
			return err
		}
	}
	return s.Checkpoint(ctx) // one without new slots returns the spare ones
}

func (s *Store) runCompaction() {
	ctx := s.untilClosed()
	written, since, rate := s.journal.Written(), time.Now(), busyCompaction
	idle := func() bool {
		if elapsed := time.Since(since); elapsed > min(time.Second, s.opts.FreeEvery) {
			rate = idleCompaction
			if float64(s.journal.Written()-written) > busyCompaction*elapsed.Seconds() {
				rate = busyCompaction
			}
			written, since = s.journal.Written(), time.Now()
		}
		return rate == idleCompaction
	}
	pace := func(bytes int) error {
		idle()
		if s.compactor.hurried.Load() > 0 {
			return ctx.Err()
		}
		return sleep.For(ctx, time.Duration(bytes)*time.Second/time.Duration(rate))
	}
	for more := false; more || sleep.For(ctx, s.opts.FreeEvery) == nil; {
		var err error
		if more, err = s.compactSome(ctx, idle(), pace); err != nil && ctx.Err() == nil {
			s.log.Warn("compaction interrupted", "err", err)
			if s.Err() != nil || sleep.For(ctx, errorPause) != nil {
				return
			}
		}
	}
}

// compactSome compacts the next candidates, and reports whether there were any. It passes the
// cost of each move to pace. It does nothing while the disk is short of space.
func (s *Store) compactSome(ctx context.Context, idle bool, pace func(bytes int) error) (some bool, err error) {
	s.compactor.mu.Lock()
	defer s.compactor.mu.Unlock()
	list := index.Slow
	candidates, err := s.candidates(list)
	if err == nil && len(candidates) == 0 && idle {
		list = index.Loose
		candidates, err = s.wasteful()
	}
	if err != nil || len(candidates) == 0 {
		return false, err
	}
	// The checkpoint that has listed a part releases the holes in its slot only after the commit.
	if err := s.lockCheckpoint(ctx); err != nil {
		return false, err
	}
	s.unlockCheckpoint()
	for _, c := range candidates {
		if _, err := s.measure(); err != nil || s.data.Tight() {
			return false, err
		}
		for i := range index.Each(c.Parts) {
			moved, err := s.compactPart(c.Ref, i, list)
			if err == nil || isLost(err) { // runSalvage reports it
				err = pace(s.speed.Drive().CompactionCost(moved))
			}
			if err != nil {
				return false, err
			}
		}
		s.compactor.last[list] = c.Ref
	}
	err = s.update(func(tx *bbolt.Tx) error { return index.Dismiss(tx, list, candidates) })
	return err == nil, err
}

// wasteful returns the next slightly scattered parts if there are too many holes. Compaction cannot
// remove all holes, such as those of trims. It ignores as many as were left when it last ran out of
// candidates, or else each later write would cost a whole part.
func (s *Store) wasteful() ([]index.Candidate, error) {
	usage := s.data.Usage()
	limit := usage.Used / wasteShare
	s.compactor.lastingHoles = min(s.compactor.lastingHoles, usage.Holes)
	if usage.Holes <= max(limit, s.compactor.lastingHoles+limit/2)+chunk.PartBlocks {
		return nil, nil
	}
	found, err := s.candidates(index.Loose)
	if err == nil && len(found) == 0 {
		s.compactor.lastingHoles = usage.Holes
	}
	return found, err
}

// candidates returns the next candidates of a list, round-robin.
func (s *Store) candidates(list index.List) ([]index.Candidate, error) {
	found, err := s.index.Candidates(list, s.compactor.last[list], compactBatch)
	if err != nil || len(found) > 0 {
		return found, err
	}
	return s.index.Candidates(list, chunk.Ref{}, compactBatch)
}
