package index

import (
	"math"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/digest"
)

// Survey summarizes the layers of a chunk. Parts that changed after trusted are fresh. Parts in
// lost or unreadable entries are fresh too, and count as full; unknown is their bitmap.
//
// The intact entries of a part that has a lost one count as changed at the highest LSN. A purge
// cannot tell what the lost entry hid, so they may retain blocks that other replicas have freed.
func (t *Table) Survey(ref chunk.Ref, trusted chunk.LSN) (layers []chunk.LayerSurvey, unknown uint64, err error) {
	s, err := t.snapshot(ref)
	if err != nil || len(s.layers) == 0 {
		return nil, 0, err
	}
	layers = make([]chunk.LayerSurvey, len(s.layers))
	sums := make([]digest.Sum, len(layers))
	_, lost := s.directory.parts()
	for i, r := range s.parts {
		bit := uint64(1) << i
		for e := (rawEntry{}); r.next(&e); {
			n, _ := s.find(e.seq)
			id, first := chunk.LayerID{Ref: ref, Seq: e.seq}, i*chunk.PartBlocks
			e.each(all, func(j int, _ Location, sum uint32) { sums[n].Toggle(first+j, false, sum^digest.Mix(id, first+j)) })
			for j := range Each(e.zero) {
				sums[n].Toggle(first+j, true, 0)
			}
			changed := e.lsn(s.inherited)
			if lost&bit != 0 {
				changed = math.MaxUint64
			}
			if l := &layers[n]; changed > trusted && s.layers[n].lost&bit == 0 {
				l.Fresh, l.Sizes = l.Fresh|bit, append(l.Sizes, byte(bits.OnesCount64(e.data)))
			}
		}
		if (lost|s.unreadable)&bit == 0 {
			continue
		}
		for n, has := range s.layers {
			if l := &layers[n]; (has.lost|has.parts&s.unreadable)&bit != 0 {
				l.Fresh, l.Sizes = l.Fresh|bit, append(l.Sizes, chunk.PartBlocks)
			}
		}
	}
	for n, l := range s.layers {
		layers[n].Seq, layers[n].Parts, layers[n].Digest = l.seq, l.parts, sums[n].Bytes()
	}
	return layers, lost | s.unreadable, nil
}

// Walk calls fn for each entry of a chunk, part by part and newest first, as of one moment. fn must
// not retain the entry. Walk returns the first error of fn. Otherwise, if the chunk has lost or
// unreadable entries, it returns a [LostError] at the end.
func (t *Table) Walk(ref chunk.Ref, fn func(part int, e *Entry) error) error {
	s, err := t.snapshot(ref)
	if err != nil {
		return err
	}
	var e Entry
	for i, r := range s.parts {
		for raw := (rawEntry{}); r.next(&raw); {
			raw.decode(&e, s.inherited)
			if err := fn(i, &e); err != nil {
				return err
			}
		}
	}
	if _, lost := s.directory.parts(); lost|s.unreadable != 0 {
		return &LostError{Ref: ref, Parts: lost | s.unreadable}
	}
	return nil
}

// Entries returns the entries of one part in up to limit layers, newest first.
func (t *Table) Entries(ref chunk.Ref, part, limit int) (entries []Entry, err error) {
	p, err := t.lookup(ref, part, true)
	for raw := (rawEntry{}); len(entries) < limit && p.next(&raw); {
		entries = append(entries, Entry{})
		raw.decode(&entries[len(entries)-1], p.inherited)
	}
	return entries, err
}

// LayerParts returns the parts that a layer has.
func (t *Table) LayerParts(id chunk.LayerID) (parts uint64, err error) {
	c, err := t.lock(id.Ref, true)
	if err != nil {
		return 0, err
	}
	defer t.unlock()
	if n, found := c.find(id.Seq); found {
		parts = c.layers[n].parts
	}
	return parts, nil
}
