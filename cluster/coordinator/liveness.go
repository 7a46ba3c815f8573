package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/liveness"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// fsm/liveness.go explains which copysets get a volume's liveness record, and when.

const (
	// hedgeDelay is how long a copyset may take to store a record before the leader also tries the next one.
	hedgeDelay = 25 * time.Millisecond
	// maxHedged is the number of copysets that the leader tries in that way.
	maxHedged = 64
)

// storeLiveness commits a record in a copyset, whose primary is in the given epoch.
func storeLiveness(ctx context.Context, primary *wire.Conn, copyset chunk.CopysetID, epoch chunk.Epoch, record chunk.Liveness) error {
	if record.IsEmpty() {
		return nil
	}
	return wire.Ask(ctx, primary, wire.KindStoreLiveness, wire.StoreLiveness{Copyset: copyset, Epoch: epoch, Record: record}, nil)
}

// storeLivenessInAny commits a record in at least one copyset of its volume's range. Usually only one gets it, and
// always the same, so that the records take little memory.
func (cs *chunkservers) storeLivenessInAny(ctx context.Context, r chunk.CopysetRange, record chunk.Liveness) error {
	if hasNoPool := r.Count == 0; hasNoPool || record.IsEmpty() { // without a pool, no volume has data
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, copysetTimeout)
	defer cancel()

	stored := errors.New("stored") // stops the other attempts
	first, attempts := int(uint64(record.Volume)%uint64(r.Count)), min(r.Count, maxHedged)
	err := parallel(ctx, attempts, attempts, func(ctx context.Context, i int) error {
		if sleep.For(ctx, time.Duration(i)*hedgeDelay) != nil {
			return nil
		}

		copyset := r.First + chunk.CopysetID((first+i)%r.Count)
		err := cs.retryOnPrimary(ctx, copyset, chunk.OpPurge, func(ctx context.Context, primary *wire.Conn, epoch chunk.Epoch) error {
			return storeLiveness(ctx, primary, copyset, epoch, record)
		})
		if err == nil {
			return stored
		}
		return nil
	})
	if err == stored {
		return nil
	}
	return fmt.Errorf("%w: none of the copysets %v has stored the liveness record of volume %d", wire.ErrUnavailable, r, record.Volume)
}

// recordHead stores the liveness record that must precede the writes of a new attachment, if it needs one.
func (cs *chunkservers) recordHead(ctx context.Context, held fsm.Grant) error {
	if held.Attachment.ReadOnly {
		return nil
	}
	return cs.storeLivenessInAny(ctx, held.Volume.Range.OrFirst(cs.firstRange()), held.Volume.HeadLiveness())
}

// verifyRestored compares the volumes of restored metadata with the drives' liveness records. A copyset that fails
// delays only the volumes of its own range.
func (m *chunkJobs) verifyRestored(ctx context.Context) (failure error) {
	var ranges []chunk.CopysetRange
	err := m.node.ReadLocal(func(state *fsm.State) error {
		ranges = state.UnverifiedRanges()
		return nil
	})
	if err != nil {
		return err
	}

	for _, r := range ranges {
		failure = cmp.Or(failure, m.verifyRange(ctx, r))
	}
	return failure
}

// verifyRange verifies all volumes in one range of copysets.
func (m *chunkJobs) verifyRange(ctx context.Context, r chunk.CopysetRange) error {
	records, err := m.chunkservers.readLiveness(ctx, r)
	if err != nil {
		return err
	}

	for {
		var command fsm.VerifyVolumes
		wanted := m.awaitedVolumes.take()
		err := m.node.ReadLocal(func(state *fsm.State) error {
			for _, id := range nextToVerify(state, r, wanted) {
				command.Records = append(command.Records, records.Of(id))
			}
			return nil
		})
		if err != nil || len(command.Records) == 0 {
			return err
		}

		if _, err := m.node.Apply(ctx, command); err != nil {
			return err
		}
		m.wakeSoon()
	}
}

// nextToVerify returns the volumes for one command. Those that requests wait for come first, because verifying all
// volumes of a large state takes minutes.
func nextToVerify(state *fsm.State, r chunk.CopysetRange, wanted []chunk.VolumeID) (volumes []chunk.VolumeID) {
	for _, id := range wanted {
		volumes = append(volumes, state.UnverifiedChain(id, r)...)
	}
	if len(volumes) > 0 {
		return volumes
	}
	return state.Unverified(r)
}

// awaitedVolumes holds the unverified volumes that requests have asked for. Each waiting request adds its volume again
// with each attempt, so a volume that does not fit only waits a little longer.
type awaitedVolumes struct {
	mu  sync.Mutex
	ids []chunk.VolumeID
}

// maxAwaitedVolumes bounds the work of one command.
const maxAwaitedVolumes = 16

func (a *awaitedVolumes) add(id chunk.VolumeID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.ids) < maxAwaitedVolumes && !slices.Contains(a.ids, id) {
		a.ids = append(a.ids, id)
	}
}

// take removes and returns all volumes.
func (a *awaitedVolumes) take() (ids []chunk.VolumeID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	ids, a.ids = a.ids, nil
	return ids
}

// readLiveness returns the merged records of all copysets in a range.
func (cs *chunkservers) readLiveness(ctx context.Context, r chunk.CopysetRange) (liveness.Records, error) {
	if err := cs.reachable(r); err != nil {
		return liveness.Records{}, err
	}

	var mu sync.Mutex
	merged := make(liveness.Tokens)
	err := parallel(ctx, r.Count, jobWidth, func(ctx context.Context, i int) error {
		return cs.readLivenessOf(ctx, r.First+chunk.CopysetID(i), func(tokens liveness.Tokens) {
			mu.Lock()
			defer mu.Unlock()
			liveness.Merge(merged, tokens)
		})
	})
	if err != nil {
		return liveness.Records{}, err
	}
	return liveness.Decode(merged), nil
}

// readLivenessOf passes each page of one copyset's records to found.
func (cs *chunkservers) readLivenessOf(ctx context.Context, copyset chunk.CopysetID, found func(liveness.Tokens)) error {
	for page := (wire.LivenessPage{Next: 1}); page.Next != 0; {
		from := page.Next
		err := cs.retryOnPrimary(ctx, copyset, chunk.OpPurge, func(ctx context.Context, primary *wire.Conn, epoch chunk.Epoch) error {
			page = wire.LivenessPage{}
			return wire.Ask(ctx, primary, wire.KindReadLiveness, wire.ReadLiveness{Copyset: copyset, Epoch: epoch, From: from}, &page)
		})
		if err != nil {
			return err
		}
		found(page.Tokens)
	}
	return nil
}

// onceVerified calls attempt, and repeats it for as long as the request may wait, while it meets an unverified volume.
func (t *term) onceVerified(ctx context.Context, attempt func() (any, error)) (any, error) {
	value, err := attempt()
	if !refused(err, fsm.Unverified) {
		return value, err
	}

	waiting, leave := t.waits.enter(ctx, obstacleQueue, &timebudget.WaitError{Detail: err.Error(), Err: err})
	defer leave()
	delays := sleep.Backoff{Min: 10 * time.Millisecond, Max: 500 * time.Millisecond}
	for {
		volume, isUnverified := fsm.UnverifiedVolume(err)
		if !isUnverified {
			return value, err
		}

		t.awaitedVolumes.add(volume)
		if sleep.For(waiting, delays.Next()) != nil {
			return nil, context.Cause(waiting)
		}
		value, err = attempt()
	}
}
