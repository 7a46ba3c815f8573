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

// An item is a record on its way into the journal. It is used again when that is executed.
type item struct {
	Record
	op   chunk.Op    // of an entry
	head []byte      // room for the record's header, then the payload but for data
	data []byte      // the rest of the payload
	done func(error) // nil unless the item is the last of its request
	sole bool        // it is all of its request
	own  bool        // its request is of one copyset
	room int64       // that it takes in the queue, in bytes

	waits bool // for data that lies apart; the queue's mu guards it
}

var itemPool = sync.Pool{New: func() any { return new(item) }}

// newItem returns an item whose head has room for the record's header, and more.
func newItem() *item {
	it := itemPool.Get().(*item)
	it.head = append(it.head, make([]byte, recordHeader)...)
	return it
}

// mostHead is the longest head whose room is used again.
const mostHead = 4 << 10

// free gives the item to those that come next.
func (it *item) free() {
	head := it.head[:0]
	if cap(head) > mostHead {
		head = nil
	}
	*it = item{head: head}
	itemPool.Put(it)
}

// lay lays out a record whose payload is what head holds behind the
// record's header, then data: blocks of which sums are the checksums. The payload's is made
// of these. So data that is not what its caller has verified is never taken for good.
func (it *item) lay(r Record, data []byte, sums []uint32) *item {
	payload := it.head[recordHeader:]
	r.payloadLen = uint32(len(payload) + len(data))
	r.payloadCRC = chunk.ChecksumBehind(crc32.Checksum(payload, castagnoli), sums)
	it.Record, it.data = r, data
	it.room = it.size()
	return it
}

// entryItem pins the entry's data until the item is executed.
func entryItem(e *chunk.Entry) *item {
	it := newItem()
	it.op = e.Op
	it.op.Pin()
	it.head = it.op.AppendHeader(it.head)
	r := Record{Kind: KindEntry, Copyset: e.Copyset, Epoch: e.Epoch, LSN: e.LSN, Commit: e.Commit, Op: &it.op}
	return it.lay(r, it.op.Data, it.op.Sums)
}

// without returns the item with a record that names the slots which have its data, instead of
// having it.
func (it *item) without(in []slots.ID) *item {
	as := newItem()
	as.head = it.Op.AppendHeader(as.head)
	for _, id := range in {
		as.head = binary.LittleEndian.AppendUint32(as.head, uint32(id))
	}
	as.lay(it.Record, nil, nil)
	as.Slots, as.flags = in, as.flags|flagApart
	return as
}

func copyItem(copyset chunk.CopysetID, c *chunk.Copy) *item {
	it := newItem()
	it.head = c.AppendHeader(it.head)
	return it.lay(Record{Kind: KindCopy, Copyset: copyset, Copied: c}, c.Content, c.Sums)
}

func resetItem(r Record, tokens map[chunk.VolumeID]chunk.Token) *item {
	it := newItem()
	it.head = appendTokens(it.head, tokens)
	r.Tokens = tokens
	return it.lay(r, nil, nil)
}

func wordItem(r Record) *item { return newItem().lay(r, nil, nil) }

// queue holds what was accepted and not yet journaled, and decides what is.
type queue struct {
	limit   int64 // of bytes
	longest int64 // record that fits into a segment

	mu      sync.Mutex
	waiting []*item
	bytes   int64                         // accepted and not yet released
	items   int                           // of these
	held    bool                          // nothing is accepted for the time being
	ends    map[chunk.CopysetID]chunk.LSN // Invariant: of each copyset, the last LSN accepted
	err     error                         // why nothing is accepted any more
	room    chan struct{}                 // closed when it may be worth asking again; nil if nobody waits for that
	spares  [][]*item                     // empty: what batches were in, two at most

	passed bool // the last batch was of small items that had passed a large one

	fresh atomic.Bool // something can be taken, or err is set, since next was called last
}

const (
	// small is the size of items that may pass larger ones, in bytes.
	small = 64 << 10
	// shortBatch bounds a batch of large ones behind such a batch: a client that has written a little
	// will soon write more.
	shortBatch = 1 << 20
)

func newQueue(limit, longest int64) *queue {
	return &queue{
		limit:   limit,
		longest: longest,
		ends:    make(map[chunk.CopysetID]chunk.LSN),
	}
}

// accept takes items, which become one piece of the order, and blocks while
// there is no room. check is called with mu held when there is.
func (q *queue) accept(ctx context.Context, items []*item, done func(error), check func() error) error {
	var bytes int64
	for _, it := range items {
		if it.size() > q.longest {
			return fmt.Errorf("%w: entry of %d bytes", chunk.ErrInvalid, it.payloadLen)
		}
		bytes += it.room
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
		if q.room == nil {
			q.room = make(chan struct{})
		}
		room := q.room
		q.mu.Unlock()
		turn.End() // what takes the room may not have been begun
		select {
		case <-room:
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

// insist takes an item of the store's own, whatever the room.
func (q *queue) insist(it *item) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.err != nil {
		return q.err
	}
	q.push([]*item{it})
	return nil
}

// push adds items behind the others. mu must be held.
func (q *queue) push(items []*item) {
	for _, it := range items {
		q.bytes += it.room
	}
	q.items += len(items)
	q.waiting = append(q.waiting, items...)
	q.fresh.Store(true)
}

// ready tells that an item waits for its data no more, and has the record and payload of another.
func (q *queue) ready(it, as *item) {
	q.mu.Lock()
	defer q.mu.Unlock()
	it.Record, it.data, it.waits = as.Record, as.data, false
	it.head, as.head = as.head, it.head
	q.fresh.Store(true)
}

// extend checks that entries go on where their copysets ended, and moves the
// ends. mu must be held.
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

// next returns as many items, in order, as fit into limit bytes, but at least one if there are any
// that can be taken. It reports false when there will never be more.
//
// Before a large item those small ones have a turn that needn't keep their place behind it.
// Else a small write would wait for megabytes beside somebody who copies gigabytes: 59 ms
// instead of 10.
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

// first returns the first item that can be taken, or nil. mu must be held.
func (q *queue) first() *item {
	for _, it := range q.waiting {
		if !it.waits {
			return it // or it is behind one of its copyset that waits: then it is looked at in vain
		}
	}
	return nil
}

// pick takes out items of at most longest bytes, in order, up to limit bytes: but one in any
// case, unless longer ones are passed for it. Each copyset's stay in order, and so do those
// of a request. mu must be held.
func (q *queue) pick(limit, longest int64) []*item {
	var picked []*item
	if last := len(q.spares) - 1; last >= 0 {
		picked, q.spares = q.spares[last], q.spares[:last]
	}
	passes := longest < q.longest
	var stays map[chunk.CopysetID]bool // something of the copyset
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
	if q.waiting = left; len(left) == 0 && cap(left) > mostKept {
		q.waiting = nil
	}
	if len(picked) == 0 {
		q.spareList(picked)
		return nil
	}
	return picked
}

// mostKept is how many items a list has room for that is used again, at most.
const mostKept = 1024

// spareList keeps an empty list for a batch to come: there is one under way, and one that is
// executed. mu must be held.
func (q *queue) spareList(items []*item) {
	if len(q.spares) < 2 && cap(items) > 0 && cap(items) <= mostKept {
		q.spares = append(q.spares, items)
	}
}

// release gives back the room of a batch, which is so many bytes. Nobody may use items any more.
func (q *queue) release(items []*item, bytes int64) {
	q.mu.Lock()
	q.items -= len(items)
	q.bytes -= bytes
	clear(items)
	q.spareList(items[:0])
	q.stir()
	q.mu.Unlock()
}

// holdIf stops accepting, or goes on with it. The latest call sees the latest state.
func (q *queue) holdIf(full func() bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if held := full(); held != q.held {
		q.held = held
		q.stir()
	}
}

// close refuses, with err, what comes from now on. The first call counts.
func (q *queue) close(err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.err != nil {
		return
	}
	q.err = err
	q.stir()
	q.fresh.Store(true)
}

// stir makes those who wait for room look again. mu must be held.
func (q *queue) stir() {
	if q.room != nil {
		close(q.room)
		q.room = nil
	}
}

// load is what the entries take that are accepted and not yet executed, at most.
func (q *queue) load() chunk.Room {
	q.mu.Lock()
	defer q.mu.Unlock()
	return chunk.Room{Bytes: uint64(q.bytes), Files: uint64(q.items)}
}

// grows reports whether executing it may take room.
func (it *item) grows() bool {
	return it.Copied != nil && it.Copied.Sent|it.Copied.Lost != 0 || it.Op != nil && (it.Op.Kind == chunk.OpWrite || it.Op.Kind == chunk.OpFlatten)
}
