package store

import (
	"cmp"
	"context"
	"math/bits"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

const (
	// maxPartsAhead bounds the memory of a ReadAhead to 4 MiB.
	maxPartsAhead = 16
	// maxReadAheads is the number of ReadAheads that use the disk at once: one that it works on, and
	// the next. More would make a hard disk seek between them, and would delay clients.
	maxReadAheads = 2
)

// A ReadAhead holds parts that a resync is about to send. It is not safe for concurrent use.
type ReadAhead struct {
	store  *Store
	epoch  uint64      // of the data space, before the lookups
	parts  []partAhead // in order of slot
	memory []byte
}

type partAhead struct {
	of      chunk.Part
	entry   index.Entry // before the read
	slot    slots.ID
	content []byte // nil if the read has failed
}

// ReadAhead reads those of the parts that fill most of one slot. It reads in the order of the disk,
// with one request for each run of neighboring slots. The parts may change meanwhile. It leaves the
// other parts and all errors to [ReadAhead.Differ]. The caller must close the result.
func (s *Store) ReadAhead(ctx context.Context, parts []chunk.Part) *ReadAhead {
	r := &ReadAhead{store: s, epoch: s.data.Epoch()}
	for _, of := range parts {
		if s.Err() != nil || len(r.parts) == maxPartsAhead {
			break
		}
		if entry, err := s.entry(of); err == nil {
			r.add(of, &entry)
		}
	}
	if len(r.parts) == 0 {
		return r
	}
	select {
	case s.readingAhead <- struct{}{}:
		r.read()
		<-s.readingAhead
	case <-ctx.Done():
	}
	return r
}

// add lists a part if one slot on the disk has all its blocks.
func (r *ReadAhead) add(of chunk.Part, entry *index.Entry) {
	slot, atHome := index.Home(entry.Data, &entry.Locations)
	if atHome != entry.Data || bits.OnesCount64(atHome) < chunk.PartBlocks/2 {
		return
	}
	var block [chunk.BlockSize]byte
	for j := range index.Each(entry.Data) {
		if unwritten, _ := r.store.recall(block[:], entry.Locations[j]); unwritten {
			return
		}
	}
	r.parts = append(r.parts, partAhead{of: of, entry: *entry, slot: slot})
}

func (r *ReadAhead) read() {
	slices.SortFunc(r.parts, func(a, b partAhead) int { return cmp.Compare(a.slot, b.slot) })
	in := make([]slots.ID, len(r.parts))
	for i := range r.parts {
		in[i] = r.parts[i].slot
	}
	r.memory = buffer.Take(len(in) * chunk.PartSize)
	for first, n := 0, 0; first < len(in); first += n {
		n = slots.Neighbours(in[first:])
		run := r.memory[first*chunk.PartSize:][:n*chunk.PartSize]
		if r.store.data.ReadDirect(run, blockspace.First(in[first])) != nil {
			return
		}
		for i := range n {
			r.parts[first+i].content = run[i*chunk.PartSize:][:chunk.PartSize]
		}
	}
}

// Differ is like [Store.Differ], but reads the part only if r does not have its current content.
func (r *ReadAhead) Differ(of chunk.Part, theirs chunk.Outline) (chunk.Copy, bool, error) {
	for i := range r.parts {
		if p := &r.parts[i]; p.of == of && r.current(p) {
			content := buffer.Take(chunk.PartSize)
			copy(content, p.content)
			c, differs := difference(of, describe(&p.entry), content, 0, theirs)
			return c, differs, nil
		}
	}
	return r.store.Differ(of, theirs)
}

// current reports whether a part was read intact and has not changed since. Each write changes the
// LSN of its entry, even if it keeps the locations and the checksums.
func (r *ReadAhead) current(p *partAhead) bool {
	if p.content == nil || r.store.Err() != nil || r.store.data.Epoch() != r.epoch {
		return false
	}
	if now, err := r.store.entry(p.of); err != nil || now != p.entry {
		return false
	}
	for j := range index.Each(p.entry.Data) {
		if chunk.Checksum(blockOf(p.content, j)) != p.entry.Sums[j] {
			return false
		}
	}
	return true
}

// Close releases the memory of r. The results of Differ stay valid.
func (r *ReadAhead) Close() {
	if r.memory != nil {
		buffer.Give(r.memory)
	}
	r.parts, r.memory = nil, nil
}
