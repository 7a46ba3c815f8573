package coordinator

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/liveness"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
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
