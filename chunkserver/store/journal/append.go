package journal

import (
	"context"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

// The methods in this file add records. Each blocks while the queue is full, and returns once the
// record is accepted. Run's goroutine calls done when the record is durable and applied, or has
// failed, in order of acceptance for each copyset. If a method returns an error, nothing was
// accepted.

// Append adds entries to the histories of their copysets. It returns [chunk.ErrInvalid] unless each
// LSN follows the previous one. If aparts[i] is not nil, entry i waits for [Journal.Placed]. The
// write starts at the end of the caller's turn; see package turn.
func (j *Journal) Append(ctx context.Context, entries []chunk.Entry, aparts []*Apart, done func(error)) error {
	var few [8]*item // avoids an allocation in the common case
	items := few[:0]
	for i := range entries {
		it := entryItem(&entries[i])
		if i < len(aparts) && aparts[i] != nil {
			it.waits, aparts[i].it = true, it
		}
		items = append(items, it)
	}
	err := j.queue.accept(ctx, items, done, func() error { return j.queue.extend(entries) })
	if err == nil { // otherwise the garbage collector frees the pinned buffers
		turn.Later(&j.beginning)
	}
	return err
}

// An Apart is a pending write of an entry's data to slots, one slot per part.
type Apart struct {
	Slots []slots.ID
	it    *item
}

// Placed reports the end of a slot write. If durable is false, the data is written to the journal
// instead.
func (j *Journal) Placed(a *Apart, durable bool) {
	as := a.it
	if durable {
		as = as.without(a.Slots)
		defer as.free()
	}
	j.queue.ready(a.it, as)
	j.beginNext()
}

// Together calls fn, which must not block. The journal starts no write meanwhile, so the records
// that fn releases with Placed and Installed share a batch.
func (j *Journal) Together(fn func()) {
	j.gathering.Add(1)
	fn()
	j.gathering.Add(-1)
	j.queue.fresh.Store(true) // Run may have left other records in the queue too
	j.beginBatch(maxBatch)
}

// Promise records that a copyset rejects epochs below epoch.
func (j *Journal) Promise(ctx context.Context, copyset chunk.CopysetID, epoch chunk.Epoch, done func(error)) error {
	return j.accept(ctx, controlItem(Record{Kind: KindPromise, Copyset: copyset, Epoch: epoch}), done, noCheck)
}

// Reset records that a copyset's history continues after lsn of epoch, with the given tokens.
func (j *Journal) Reset(ctx context.Context, copyset chunk.CopysetID, epoch chunk.Epoch, lsn chunk.LSN, tokens map[chunk.VolumeID]chunk.Token, done func(error)) error {
	it := resetItem(Record{Kind: KindReset, Copyset: copyset, Epoch: epoch, LSN: lsn}, tokens)
	return j.accept(ctx, it, done, func() error {
		j.queue.ends[copyset] = lsn
		return nil
	})
}

// Trust records that a replica's data matches its history as of epoch.
func (j *Journal) Trust(ctx context.Context, copyset chunk.CopysetID, epoch chunk.Epoch, done func(error)) error {
	return j.accept(ctx, controlItem(Record{Kind: KindTrust, Copyset: copyset, Epoch: epoch}), done, noCheck)
}

// Copy records the new state of a part.
func (j *Journal) Copy(ctx context.Context, copyset chunk.CopysetID, c *chunk.Copy, done func(error)) error {
	return j.accept(ctx, copyItem(copyset, c), done, noCheck)
}

// Drop records that the store no longer holds a copyset.
func (j *Journal) Drop(ctx context.Context, copyset chunk.CopysetID, done func(error)) error {
	it := controlItem(Record{Kind: KindDrop, Copyset: copyset})
	return j.accept(ctx, it, done, func() error {
		j.queue.ends[copyset] = 0
		return nil
	})
}

func (j *Journal) accept(ctx context.Context, it *item, done func(error), check func() error) error {
	err := j.queue.accept(ctx, []*item{it}, done, check)
	if err == nil {
		j.beginNext()
	}
	return err
}

func noCheck() error { return nil }
