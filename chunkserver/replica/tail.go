package replica

import "github.com/localsnap/localsnap/chunkserver/chunk"

// A tail is a ring buffer of the entries above the commit point. Every member keeps one, because
// any of them may become the primary and have to resend those entries. It pins their data.
type tail struct {
	ring []slot // its length is a power of two

	// Invariant: the ring holds the entries first to next-1 and is zero
	// elsewhere, so that the data of dropped entries can be collected.
	first, next chunk.LSN
}

// A slot is an entry and the request that waits for its commit.
type slot struct {
	entry   chunk.Entry
	awaited bool // a client is waiting on ticket
	ticket  Ticket
}

// newTail returns the tail of a history that ends at last.
func newTail(last chunk.LSN, entries []chunk.Entry) tail {
	t := tail{ring: make([]slot, 4)}
	t.first = last + 1 - chunk.LSN(len(entries))
	t.next = t.first
	for _, e := range entries {
		t.push(slot{entry: e})
	}
	return t
}

// last is the end of the history.
func (t *tail) last() chunk.LSN { return t.next - 1 }

// at returns the slot of an entry that the tail holds.
func (t *tail) at(lsn chunk.LSN) *slot { return &t.ring[uint64(lsn)&uint64(len(t.ring)-1)] }

func (t *tail) push(s slot) {
	s.entry.Op.Pin()
	if int(t.next-t.first) == len(t.ring) {
		t.grow()
	}
	*t.at(t.next) = s
	t.next++
}

func (t *tail) grow() {
	old := *t
	t.ring = make([]slot, 2*len(old.ring))
	for lsn := t.first; lsn < t.next; lsn++ {
		*t.at(lsn) = *old.at(lsn)
	}
}

// drop removes the oldest entry and returns its pinned memory, if any, for the caller to unpin.
func (t *tail) drop() (pinned chunk.Memory) {
	s := t.at(t.first)
	pinned = s.entry.Op.Memory
	*s = slot{}
	t.first++
	return pinned
}

// changes returns the LSN of the last entry that modifies a range of a chunk, or 0. If n is 0, the
// range is the whole volume. Purges and flattens do not count, because no view can observe them.
func (t *tail) changes(ref chunk.Ref, off, n uint32) chunk.LSN {
	for lsn := t.next; lsn > t.first; {
		lsn--
		op := &t.at(lsn).entry.Op
		if op.Kind == 0 { // the store could not read the entry, which may have changed anything
			return lsn
		}
		if op.Kind != chunk.OpWrite && op.Kind != chunk.OpZero {
			continue
		}
		if op.Ref.Volume == ref.Volume && (n == 0 || op.Ref.Index == ref.Index && overlap(op.Off, op.Len, off, n)) {
			return lsn
		}
	}
	return 0
}

// fences reports whether the tail has a fence for a volume.
func (t *tail) fences(volume chunk.VolumeID) bool {
	for lsn := t.first; lsn < t.next; lsn++ {
		if op := &t.at(lsn).entry.Op; op.Kind == chunk.OpFence && op.Ref.Volume == volume {
			return true
		}
	}
	return false
}
