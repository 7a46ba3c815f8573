package store

import (
	"context"
	"math/bits"
	"time"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
)

// Small writes scatter a part over many slots. Compaction gathers its newest blocks in one slot, so
// that a sequential read takes one request again, and packs its older blocks, so that their slots
// become free. It changes only locations, so it is local to a replica and needs no journal record.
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

// Compact compacts all scattered parts without a rate limit, and takes a checkpoint. The store also
// compacts automatically. Formats before 7 have no compaction.
func (s *Store) Compact(ctx context.Context) error {
	e := s.packed.Load()
	if err := s.Checkpoint(ctx); err != nil || e == nil {
		return err
	}
	e.hurried.Add(1)
	defer e.hurried.Add(-1)
	for more := true; more; {
		var err error
		if more, err = e.compactSome(true, func(int) error { return ctx.Err() }); err == nil {
			err = s.Checkpoint(ctx)
		}
		if err != nil {
			return err
		}
	}
	return s.Checkpoint(ctx) // one without new slots returns the spare ones
}

func (e *packed) runCompaction() {
	ctx := e.untilClosed()
	written, since, rate := e.journal.Written(), time.Now(), busyCompaction
	idle := func() bool {
		if elapsed := time.Since(since); elapsed > min(time.Second, e.opts.FreeEvery) {
			rate = idleCompaction
			if float64(e.journal.Written()-written) > busyCompaction*elapsed.Seconds() {
				rate = busyCompaction
			}
			written, since = e.journal.Written(), time.Now()
		}
		return rate == idleCompaction
	}
	pace := func(bytes int) error {
		idle()
		if e.hurried.Load() > 0 {
			return ctx.Err()
		}
		return sleep.For(ctx, time.Duration(bytes)*time.Second/time.Duration(rate))
	}
	for more := false; more || sleep.For(ctx, e.opts.FreeEvery) == nil; {
		var err error
		if more, err = e.compactSome(idle(), pace); err != nil && ctx.Err() == nil {
			e.log.Warn("compaction interrupted", "err", err)
			if e.Err() != nil || sleep.For(ctx, errorPause) != nil {
				return
			}
		}
	}
}

// compactSome compacts the next candidates, and reports whether there were any. It passes the
// bytes that it moves to pace. It does nothing while the disk is short of space.
func (e *packed) compactSome(idle bool, pace func(bytes int) error) (some bool, err error) {
	e.compacting.Lock()
	defer e.compacting.Unlock()
	list := index.Slow
	candidates, err := e.candidates(list)
	if err == nil && len(candidates) == 0 && idle {
		list = index.Loose
		candidates, err = e.wasteful()
	}
	if err != nil || len(candidates) == 0 {
		return false, err
	}
	for _, c := range candidates {
		if _, err := e.measure(); err != nil || e.data.Tight() {
			return false, err
		}
		for i := range index.Each(c.Parts) {
			moved, err := e.compactPart(c.Ref, i)
			if err == nil || isLost(err) { // runSalvage reports it
				err = pace(moved * chunk.BlockSize)
			}
			if err != nil {
				return false, err
			}
		}
		e.compacted[list] = c.Ref
	}
	err = e.update(func(tx *bbolt.Tx) error { return index.Dismiss(tx, list, candidates) })
	return err == nil, err
}

// wasteful returns the next slightly scattered parts if there are too many holes. Compaction cannot
// remove all holes, such as those of trims. It ignores as many as were left when it last ran out of
// candidates, or else each later write would cost a whole part.
func (e *packed) wasteful() ([]index.Candidate, error) {
	usage := e.data.Usage()
	limit := usage.Used / wasteShare
	e.lastingHoles = min(e.lastingHoles, usage.Holes)
	if usage.Holes <= max(limit, e.lastingHoles+limit/2)+chunk.PartBlocks {
		return nil, nil
	}
	found, err := e.candidates(index.Loose)
	if err == nil && len(found) == 0 {
		e.lastingHoles = usage.Holes
	}
	return found, err
}

// candidates returns the next candidates of a list, round-robin.
func (e *packed) candidates(list index.List) ([]index.Candidate, error) {
	found, err := e.index.Candidates(list, e.compacted[list], compactBatch)
	if err != nil || len(found) > 0 {
		return found, err
	}
	return e.index.Candidates(list, chunk.Ref{}, compactBatch)
}

// compactPart moves the intact, unshared blocks of a part, and returns their number.
func (e *packed) compactPart(ref chunk.Ref, i int) (moved int, err error) {
	e.stable.RLock() // an unchanged location then means unchanged content
	defer e.stable.RUnlock()
	epoch := e.data.Epoch()
	entries, err := e.index.Entries(ref, i, maxCompactedEntries)
	if err != nil {
		return 0, err
	}
	var (
		counter     = e.data.Counter()
		movable     = make([]uint64, len(entries))
		newest      [chunk.PartBlocks]index.Location
		has, gather uint64
		blocks      int
	)
	for n := range entries {
		entry := &entries[n]
		for j := range index.Each(entry.Data) {
			if a, stored := entry.Locations[j].Addr(); stored && counter.Count(a) <= 1 {
				movable[n] |= 1 << j
				if has>>j&1 == 0 {
					newest[j], gather = entry.Locations[j], gather|1<<j
				}
			}
		}
		has |= entry.Data | entry.Zero
		blocks += bits.OnesCount64(movable[n])
	}
	if !index.Scattered(gather, &newest) {
		return 0, nil
	}
	scratch := buffer.Share(chunk.PartSize)
	defer scratch.Unpin()
	content := make([]byte, 0, blocks*chunk.BlockSize)
	for n := range entries {
		wrong, _ := e.readEntry(chunk.Part{Ref: ref, Seq: entries[n].Seq, Part: uint8(i)}, &entries[n], movable[n], scratch.Bytes)
		movable[n] &^= wrong
		for j := range index.Each(movable[n]) {
			content = append(content, blockOf(scratch.Bytes, j)...)
		}
	}
	stale := false
	err = e.change(func() error {
		stale = e.data.Epoch() != epoch
		if stale { // an equal location may hold another block by now
			return nil
		}
		e.gathering = true
		e.urgent.Store(true)
		for n := range entries {
			was := &entries[n]
			err := e.index.Relocate(chunk.Part{Ref: ref, Seq: was.Seq, Part: uint8(i)}, func(now *index.Entry) error {
				for j := range index.Each(movable[n]) {
					if now.Data>>j&1 != 0 && now.Locations[j] == was.Locations[j] {
						now.Locations[j] = e.buffered(blockOf(content, moved))
					}
					moved++
				}
				return nil
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
	if stale {
		return e.compactPart(ref, i)
	}
	e.compactedBlocks.Add(uint64(moved))
	return moved, err
}
