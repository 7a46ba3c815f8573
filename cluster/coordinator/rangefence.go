package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
)

// The leader sends the ranges of dead IDs to all primaries, which replace their tokens there with range fences (package
// rangefence). Each pass sends all ranges, so the leader records no progress, and a pass can end at any point.
// The primaries also compact their liveness records then (package liveness).

const (
	// rangeFencePause is the least time between two passes. A pass orders entries in each copyset, so it serves many deletions.
	rangeFencePause = 10 * time.Second
	// rangeFenceRefresh is the time after which a pass runs although no volume was removed. A copyset may have continued
	// from a replica that has missed the last one.
	rangeFenceRefresh = time.Hour
	// volumesPerPage bounds the ranges of one request, and the time for which a pass holds the state.
	volumesPerPage = 16 << 10
	// snapshotsPerPass is the number of purged snapshots that makes a pass due, because each can leave redundant records.
	snapshotsPerPass = 256
)

// rangeFencePace is the state of the duty that replaces the tokens. Only that duty uses it, except for its atomic fields.
type rangeFencePace struct {
	due       atomic.Bool  // a volume, or many snapshots, were removed since the last pass
	snapshots atomic.Int64 // the snapshots that were purged since they last made a pass due
	begun     bool         // the duty has had its first turn
	completed time.Time    // of the last pass that has succeeded
}

// notePurge makes a pass due if a purge has left enough to replace.
func (pace *rangeFencePace) notePurge(job fsm.Purge) {
	manySnapshots := pace.snapshots.Add(int64(len(job.Snapshots))) >= snapshotsPerPass
	if job.Volume.Purging || manySnapshots {
		pace.snapshots.Store(0)
		pace.due.Store(true)
	}
}

// pause limits the passes to a tenth of the time.
func (*rangeFencePace) pause(took time.Duration) time.Duration { return max(rangeFencePause, 9*took) }

// fenceIfDue runs a pass if a volume was removed, or if the last pass is old.
func (m *chunkJobs) fenceIfDue(ctx context.Context) error {
	pace := &m.rangeFences
	if !pace.begun { // the drives have not connected yet
		pace.begun = true
		return errNotDue
	}
	due := pace.due.Swap(false) || time.Since(pace.completed) >= rangeFenceRefresh
	if !due {
		return errNotDue
	}

	if err := m.fenceDeadIDs(ctx); err != nil {
		pace.due.Store(true)
		return err
	}
	pace.completed = time.Now()
	return nil
}

// fenceDeadIDs runs one pass. A primary that fails does not keep the later pages from the others.
func (m *chunkJobs) fenceDeadIDs(ctx context.Context) (failure error) {
	for page := (fsm.DeadIDs{Next: 1}); page.Next != 0 && ctx.Err() == nil; {
		var compact bool
		err := m.node.ReadLocal(func(state *fsm.State) (err error) {
			// A compaction would move records between the pages that the verification of a restore reads.
			compact = state.StoresLiveness() && state.CountUnverified() == 0
			page, err = state.DeadIDs(page.Next, volumesPerPage)
			return err
		})
		if err != nil {
			return err
		}

		compactsSnapshots := compact && page.Next == 0 // those need no range, so one request serves all
		if len(page.Ranges) > 0 || compactsSnapshots {
			failure = cmp.Or(failure, m.chunkservers.fenceRanges(ctx, page, compact))
		}
	}
	return failure
}

// fenceRanges sends one page to all primaries.
func (cs *chunkservers) fenceRanges(ctx context.Context, page fsm.DeadIDs, compact bool) error {
	all, unavailable := cs.allCopysets()
	epochs := cs.byPrimary(all)
	primaries := slices.Collect(maps.Keys(epochs))

	failures := make([]error, len(primaries))
	err := parallel(ctx, len(primaries), jobWidth, func(ctx context.Context, i int) error {
		ctx, cancel := context.WithTimeout(ctx, copysetTimeout)
		defer cancel()
		req := wire.FenceRanges{Epochs: epochs[primaries[i]], Dead: page.Ranges, LastAttachment: page.LastAttachment, Compact: compact}
		failures[i] = wire.Ask(ctx, primaries[i].conn, wire.KindFenceRanges, req, nil)
		return nil
	})
	return errors.Join(append(failures, unavailable, err)...)
}

// allCopysets returns the range of all copysets. It also returns an error if one of their primaries is disconnected.
func (cs *chunkservers) allCopysets() (all chunk.CopysetRange, unavailable error) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	all.Count = len(cs.fleet.Copysets())
	for _, config := range cs.fleet.Copysets() {
		if len(config.Members) > 0 && cs.chunkserver(config.Primary) == nil {
			return all, fmt.Errorf("%w: the primary of copyset %d is disconnected", wire.ErrUnavailable, config.ID)
		}
	}
	return all, nil
}
