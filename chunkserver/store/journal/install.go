package journal

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A Placement is a pending write of the content of several copies to slots.
type Placement struct{ items []*item }

// Install records the new states of several parts, and passes the first error to done. If pending
// is not nil, the records wait for [Journal.Installed].
func (j *Journal) Install(ctx context.Context, copyset chunk.CopysetID, copies []chunk.Copy, pending *Placement, done func(error)) error {
	var first error // only Run's goroutine calls the callbacks
	note := func(err error) { first = cmp.Or(first, err) }
	items := make([]*item, len(copies))
	for i := range copies {
		if c := &copies[i]; len(c.Shared) == 0 {
			items[i] = copyItem(copyset, c)
		} else {
			items[i] = packedCopyItem(copyset, c, nil)
		}
		items[i].done, items[i].waits = note, pending != nil
	}
	if pending != nil {
		pending.items = items
	}
	err := j.queue.accept(ctx, items, func(err error) { done(cmp.Or(first, err)) }, noCheck)
	if err == nil {
		j.beginNext()
	}
	return err
}

// Installed reports the end of a placement. addrs holds the address of each sent block of each
// copy. If it is nil, the content is written to the journal instead.
func (j *Journal) Installed(p *Placement, addrs [][]uint64) {
	for i := len(p.items) - 1; i >= 0; i-- { // backward, so that all become ready at once
		it := p.items[i]
		if addrs == nil || addrs[i] == nil {
			j.queue.ready(it, it)
			continue
		}
		as := packedCopyItem(it.Copyset, it.Copied, addrs[i])
		j.queue.ready(it, as)
		as.free()
	}
	j.beginNext()
}

// packedCopyItem returns the item for a copy. If placed is not nil, it omits the content.
func packedCopyItem(copyset chunk.CopysetID, c *chunk.Copy, placed []uint64) *item {
	le := binary.LittleEndian
	it, rest := newItem(), *c
	if placed != nil {
		rest.Sent, rest.Sums, rest.Content = 0, nil, nil
	}
	it.head = le.AppendUint64(it.head, c.Sent&^rest.Sent)
	for i, addr := range placed {
		it.head = le.AppendUint64(le.AppendUint32(it.head, c.Sums[i]), addr)
	}
	it.head = chunk.AppendCopies(it.head, []chunk.Copy{rest})
	return it.fill(Record{Kind: KindPackedCopy, Copyset: copyset, Copied: c, Placed: placed}, nil, nil)
}

func parsePackedCopy(b []byte) (c *chunk.Copy, placed []uint64, err error) {
	const each = 12
	le := binary.LittleEndian
	if len(b) < 8 || len(b) < 8+each*bits.OnesCount64(le.Uint64(b)) {
		return nil, nil, fmt.Errorf("%w: truncated copy", chunk.ErrInvalid)
	}
	sent := le.Uint64(b)
	blocks, b := b[8:][:each*bits.OnesCount64(sent)], b[8+each*bits.OnesCount64(sent):]
	copies, err := chunk.ParseCopies(b)
	if err != nil || len(copies) != 1 {
		return nil, nil, cmp.Or(err, fmt.Errorf("%w: record with %d copies", chunk.ErrInvalid, len(copies)))
	}
	c = &copies[0]
	for c.Sent |= sent; len(blocks) > 0; blocks = blocks[each:] {
		c.Sums, placed = append(c.Sums, le.Uint32(blocks)), append(placed, le.Uint64(blocks[4:]))
	}
	return c, placed, nil
}
