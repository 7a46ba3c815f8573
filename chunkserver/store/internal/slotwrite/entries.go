package slotwrite

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
)

// WholeParts reports whether an operation writes only whole parts, so that its data can go to slots.
func WholeParts(op *chunk.Op) bool {
	return op.Kind == chunk.OpWrite && op.Off%chunk.PartSize == 0 && op.Len%chunk.PartSize == 0
}

// ClaimEntries allocates slots for the entries that write whole parts. The result is parallel to
// entries, or nil if no entry qualifies. The caller must write or release all the slots.
func (w *Writer) ClaimEntries(entries []chunk.Entry) (claimed []*journal.Apart) {
	for i := range entries {
		op := &entries[i].Op
		if !WholeParts(op) {
			continue
		}
		if in := w.env.Space.Claim(int(op.Len / chunk.PartSize)); in != nil {
			if claimed == nil {
				claimed = make([]*journal.Apart, len(entries))
			}
			claimed[i] = &journal.Apart{Slots: in}
		}
	}
	return claimed
}

// StartEntries is [Writer.Start] for the slots of ClaimEntries.
func (w *Writer) StartEntries(applied <-chan struct{}, entries []chunk.Entry, claimed []*journal.Apart) {
	var writes []Write
	for i, a := range claimed {
		if a != nil {
			data := entries[i].Op.Data
			writes = append(writes, Write{
				Slots: a.Slots, Data: data,
				Fill:   func(to []byte) { copy(to, data) },
				Placed: func(inSlots bool) { w.env.Journal.Placed(a, inSlots) },
			})
		}
	}
	w.Start(applied, writes...)
}

// ReleaseEntries frees the slots of entries that were not accepted.
func (w *Writer) ReleaseEntries(claimed []*journal.Apart) {
	for _, a := range claimed {
		if a != nil {
			w.Release(a.Slots)
		}
	}
}
