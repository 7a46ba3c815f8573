package journal

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/turn"
)

// An item is a queued record. It returns to a pool after it is applied.
type item struct {
	Record
	op     chunk.Op    // of an entry
	head   []byte      // space for the record header, then the payload up to data
	data   []byte      // the rest of the payload
	done   func(error) // may be nil except on the last item of a request
	sole   bool        // the only item of its request
	own    bool        // all items of its request belong to one copyset
	queued int64       // bytes counted against the queue's limit

	waits bool // its slot write is incomplete; guarded by queue.mu
}

var itemPool = sync.Pool{New: func() any { return new(item) }}

// newItem returns an item whose head holds a blank record header.
func newItem() *item {
	it := itemPool.Get().(*item)
	it.head = append(it.head, make([]byte, recordHeader)...)
	return it
}

// maxPooledHead is the capacity, in bytes, of the largest head buffer that is reused.
const maxPooledHead = 4 << 10

// free returns the item to the pool.
func (it *item) free() {
	head := it.head[:0]
	if cap(head) > maxPooledHead {
		head = nil
	}
	*it = item{head: head}
	itemPool.Put(it)
}

// fill sets the item's record. The payload is the rest of head followed by data, whose blocks have
// the checksums sums. The payload's CRC is derived from sums, so data that changed after the caller
// verified it fails replay instead of passing as intact.
func (it *item) fill(r Record, data []byte, sums []uint32) *item {
	payload := it.head[recordHeader:]
	r.payloadLen = uint32(len(payload) + len(data))
	r.payloadCRC = chunk.ChecksumBehind(crc32.Checksum(payload, castagnoli), sums)
	it.Record, it.data = r, data
	it.queued = it.size()
	return it
}

// entryItem returns the item for an entry, and pins its data until it is applied.
func entryItem(e *chunk.Entry) *item {
	it := newItem()
	it.op = e.Op
	it.op.Pin()
	it.head = it.op.AppendHeader(it.head)
	r := Record{Kind: KindEntry, Copyset: e.Copyset, Epoch: e.Epoch, LSN: e.LSN, Commit: e.Commit, Op: &it.op}
	return it.fill(r, it.op.Data, it.op.Sums)
}

// without returns a copy of the item that references slots instead of holding the data.
func (it *item) without(in []slots.ID) *item {
	as := newItem()
	as.head = it.Op.AppendHeader(as.head)
	for _, id := range in {
		as.head = binary.LittleEndian.AppendUint32(as.head, uint32(id))
	}
	as.fill(it.Record, nil, nil)
	as.Slots, as.flags = in, as.flags|flagInSlots
	return as
}

func copyItem(copyset chunk.CopysetID, c *chunk.Copy) *item {
	it := newItem()
	it.head = c.AppendHeader(it.head)
	return it.fill(Record{Kind: KindCopy, Copyset: copyset, Copied: c}, c.Content, c.Sums)
}

func resetItem(r Record, tokens map[chunk.VolumeID]chunk.Token) *item {
	it := newItem()
	it.head = appendTokens(it.head, tokens)
	r.Tokens = tokens
	return it.fill(r, nil, nil)
}

func controlItem(r Record) *item { return newItem().fill(r, nil, nil) }

// queue holds the accepted records that are not yet written, and forms batches from them.
type queue struct {
	limit   int64 // bytes
	longest int64 // size of the largest record that fits in a segment

	mu      sync.Mutex
	waiting []*item
	bytes   int64                         // accepted and not yet released
	held    bool                          // appends are blocked
	ends    map[chunk.CopysetID]chunk.LSN // Invariant: the last accepted LSN of each copyset
	err     error                         // why the queue is closed
	wakeup  chan struct{}                 // closed to wake blocked appends; nil if there are none
	spares  [][]*item                     // up to two empty batch slices for reuse

	passed bool // the last batch held small items that overtook a large one

	fresh atomic.Bool // an item became ready, or err was set, since the last call of next

	// The accepted items that are not yet applied, and their size.
	unappliedItems, unappliedBytes atomic.Int64
}

const (
	// small is the size, in bytes, of the largest item that may overtake larger ones.
	small = 64 << 10
	// shortBatch limits, in bytes, the batch of large items that follows such a batch, because a
	// client that made a small write will soon make another.
	shortBatch = 1 << 20
)

func newQueue(limit, longest int64) *queue {
	return &queue{
		limit:   limit,
		longest: longest,
		ends:    make(map[chunk.CopysetID]chunk.LSN),
	}
}

// accept enqueues items consecutively, blocking while the queue is full. It calls check with mu
// held just before, and enqueues nothing if that fails.
func (q *queue) accept(ctx context.Context, items []*item, done func(error), check func() error) error {
	var bytes int64
	for _, it := range items {
		if it.size() > q.longest {
			return fmt.Errorf("%w: entry of %d bytes", chunk.ErrInvalid, it.payloadLen)
		}
		bytes += it.queued
	}
	items[len(items)-1].done = done
	items[0].sole = len(items) == 1
	own := !slices.ContainsFunc(items, func(it *item) bool { return it.Copyset != items[0].Copyset })
	for _, it := range items {
		it.own = own
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.err == nil && (q.held || q.bytes > 0 && q.bytes+bytes > q.limit) {
		if q.wakeup == nil {
			q.wakeup = make(chan struct{})
		}
		wakeup := q.wakeup
		q.mu.Unlock()
		turn.End() // the queued items may be waiting for this goroutine's turn to end
		select {
		case <-wakeup:
		case <-ctx.Done():
		}
		q.mu.Lock()
		if ctx.Err() != nil {
			return fmt.Errorf("journal queue is full: %w", ctx.Err())
		}
	}
	if q.err != nil {
		return q.err
	}
	if err := check(); err != nil {
		return err
	}
	q.push(items)
	return nil
}

// insist enqueues one of the store's own items, ignoring the limit.
func (q *queue) insist(it *item) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.err != nil {
		return q.err
	}
	q.push([]*item{it})
	return nil
}

// push appends items to the queue. mu must be held.
func (q *queue) push(items []*item) {
	var bytes int64
	for _, it := range items {
		bytes += it.queued
	}
	q.bytes += bytes
	q.unappliedBytes.Add(bytes)
	q.unappliedItems.Add(int64(len(items)))
	q.waiting = append(q.waiting, items...)
	q.fresh.Store(true)
}

// ready marks the slot write of it as complete, and replaces its record and payload with those of
// as.
func (q *queue) ready(it, as *item) {
	q.mu.Lock()
	defer q.mu.Unlock()
	it.Record, it.data, it.waits = as.Record, as.data, false
	it.head, as.head = as.head, it.head
	q.fresh.Store(true)
}

// extend checks that entries continue their copysets' histories, and advances the ends. mu must be
// held.
func (q *queue) extend(entries []chunk.Entry) error {
	for i := range entries {
		e := &entries[i]
		if last := q.ends[e.Copyset]; e.LSN != last+1 {
			for j := range i {
				q.ends[entries[j].Copyset]--
			}
			return fmt.Errorf("%w: entry %d of copyset %d after %d", chunk.ErrInvalid, e.LSN, e.Copyset, last)
		}
		q.ends[e.Copyset] = e.LSN
	}
	return nil
}

// next returns the next batch: the ready items, in order, that fit in limit bytes, or at least one.
// It reports false when the queue is closed and empty.
//
// Small items of other copysets get one batch ahead of a large item. Without that, a small write
// beside a bulk copy takes 59 ms instead of 10 ms.
func (q *queue) next(limit int64) ([]*item, bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.fresh.Store(false)
	if q.passed {
		q.passed, limit = false, min(limit, shortBatch)
	} else if first := q.first(); first != nil && first.size() > small {
		if items := q.pick(limit, small); len(items) > 0 {
			q.passed = true
			return items, true
		}
	}
	items := q.pick(limit, q.longest)
	return items, len(items) > 0 || len(q.waiting) > 0 || q.err == nil
}

// first returns the first item without a pending slot write, or nil. mu must be held.
func (q *queue) first() *item {
	for _, it := range q.waiting {
		if !it.waits {
			return it // it may be blocked by an earlier item of its copyset, which pick detects
		}
	}
	return nil
}

// pick removes items of at most longest bytes each, in order, up to limit bytes in total. Unless it
// is overtaking longer items, it takes the first regardless of limit. Items of one copyset, and of
// one request, stay in order. mu must be held.
func (q *queue) pick(limit, longest int64) []*item {
	var picked []*item
	if last := len(q.spares) - 1; last >= 0 {
		picked, q.spares = q.spares[last], q.spares[:last]
	}
	passes := longest < q.longest
	var stays map[chunk.CopysetID]bool // copysets with an item left in the queue
	left := q.waiting[:0]
	for i, it := range q.waiting {
		full := it.size() > limit && (passes || len(picked) > 0)
		if full && !passes {
			left = append(left, q.waiting[i:]...)
			break
		}
		moves := it.sole || !passes && (it.own || len(left) == 0)
		if moves && !full && !it.waits && it.size() <= longest && !stays[it.Copyset] {
			picked = append(picked, it)
			limit -= it.size()
			continue
		}
		if stays == nil {
			stays = make(map[chunk.CopysetID]bool)
		}
		stays[it.Copyset] = true
		left = append(left, it)
	}
	clear(q.waiting[len(left):])
	q.waiting = left
	if len(left) == 0 && cap(left) > maxPooledItems {
		q.waiting = nil
	}
	if len(picked) == 0 {
		q.spareList(picked)
		return nil
	}
	return picked
}

// maxPooledItems is the capacity of the largest item slice that is reused.
const maxPooledItems = 1024

// spareList keeps an empty slice for a future batch. Two suffice: one batch is in flight while
// another is applied. mu must be held.
func (q *queue) spareList(items []*item) {
	if len(q.spares) < 2 && cap(items) > 0 && cap(items) <= maxPooledItems {
		q.spares = append(q.spares, items)
	}
}

// applied stops counting an item's space in the result of load.
func (q *queue) applied(it *item) {
	q.unappliedBytes.Add(-it.queued)
	q.unappliedItems.Add(-1)
}

// release returns a batch's bytes to the queue's budget. The caller must not use items afterward.
func (q *queue) release(items []*item, bytes int64) {
	q.mu.Lock()
	q.bytes -= bytes
	clear(items)
	q.spareList(items[:0])
	q.wake()
	q.mu.Unlock()
}

// holdIf blocks or unblocks appends. It calls full under mu, so the last call sees the latest
// state.
func (q *queue) holdIf(full func() bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if held := full(); held != q.held {
		q.held = held
		q.wake()
	}
}

// close rejects future items with err. Only the first call has an effect.
func (q *queue) close(err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.err != nil {
		return
	}
	q.err = err
	q.wake()
	q.fresh.Store(true)
}

// wake wakes the blocked appends. mu must be held.
func (q *queue) wake() {
	if q.wakeup != nil {
		close(q.wakeup)
		q.wakeup = nil
	}
}

// load returns an upper bound on the space needed to apply the accepted items.
func (q *queue) load() chunk.Room {
	return chunk.Room{Bytes: uint64(q.unappliedBytes.Load()), Files: uint64(q.unappliedItems.Load())}
}

// grows reports whether applying the item may allocate space.
func (it *item) grows() bool {
	return it.Copied != nil && it.Copied.Sent|it.Copied.Lost != 0 || it.Op != nil && (it.Op.Kind == chunk.OpWrite || it.Op.Kind == chunk.OpFlatten)
}
