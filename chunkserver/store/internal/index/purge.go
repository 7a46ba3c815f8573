package index

import (
	"slices"
	"sort"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// deletes reports whether a purge removes the whole chunk, which needs none of its records.
func deletes(purge *chunk.Op) bool { return len(purge.Views) == 0 && purge.UpTo == chunk.MaxSeq }

// Purge removes the blocks, in layers up to op.UpTo, that none of op.Views can read. It is a writer.
func (t *Table) Purge(op *chunk.Op, by Stamp) error {
	if deletes(op) {
		return t.Delete(op.Ref, by)
	}
	v, err := t.outline(op.Ref)
	if err != nil {
		return err
	}
	lineages, seen := distinctLineages(op.Views, v.layers)
	var (
		raws    []rawEntry
		reached []uint64
		seqs    []chunk.Seq
	)
	for i := range Each(suspects(op, v.layers, seen)) {
		p, err := t.editable(op.Ref, i)
		if err != nil {
			return err
		}
		raws, seqs = p.entries(raws[:0]), seqs[:0]
		reached = append(reached[:0], make([]uint64, len(raws))...)
		for _, lineage := range lineages {
			reach(raws, lineage, reached)
		}
		for n := range raws {
			if raws[n].seq <= op.UpTo && raws[n].has()&^reached[n] != 0 {
				seqs = append(seqs, raws[n].seq)
			}
		}
		invisible := func(seq chunk.Seq) bool { return seq <= op.UpTo && !showsUnknown(raws, seq, op.Views) }
		for _, seq := range p.lost {
			if invisible(seq) && !slices.Contains(seqs, seq) {
				seqs = append(seqs, seq)
			}
		}
		if len(seqs) == 0 {
			continue
		}
		slices.Sort(seqs)
		slices.Reverse(seqs)
		entries := t.open(&p, seqs...)
		for n := range entries {
			e, keep := &entries[n], uint64(0)
			if at := firstUpTo(raws, e.Seq); at < len(raws) && raws[at].seq == e.Seq {
				keep = reached[at]
			}
			e.Data, e.Zero, e.Lost = e.Data&keep, e.Zero&keep, e.Lost && !invisible(e.Seq)
		}
		if err := t.commit(op.Ref, i, p.record, entries, by, purging, 0); err != nil {
			return err
		}
	}
	return nil
}

// showsUnknown reports whether any view reads a block of a lost entry that was not written since the loss.
func showsUnknown(entries []rawEntry, lost chunk.Seq, views []*chunk.View) bool {
	return slices.ContainsFunc(views, func(v *chunk.View) bool {
		if !v.Lineage().Sees(lost) {
			return false
		}
		var known uint64
		for n := 0; n < len(entries) && entries[n].seq >= lost; n++ {
			if v.Lineage().Sees(entries[n].seq) {
				known |= entries[n].has()
			}
		}
		return known != all
	})
}

// PrefetchPurge caches the records that a purge needs.
func (t *Table) PrefetchPurge(op *chunk.Op) error {
	v, err := t.outline(op.Ref)
	if err != nil || deletes(op) {
		return err
	}
	_, seen := distinctLineages(op.Views, v.layers)
	return t.Prefetch(op.Ref, suspects(op, v.layers, seen), true)
}

// suspects returns the parts in which a purge may free blocks: those that several layers have, or
// a layer that no view sees.
func suspects(op *chunk.Op, layers []layerParts, seen []bool) (parts uint64) {
	var once uint64
	for n, l := range layers {
		parts |= once & l.parts
		once |= l.parts
		if !seen[n] && l.seq <= op.UpTo {
			parts |= l.parts
		}
	}
	return parts
}

// distinctLineages returns lineages that together reach the same blocks as views do, and reports
// for each layer whether a view sees it.
//
// Of two consecutive snapshots, the newer one needs only the range between them: where it finds a
// block further back, the older one finds the same. So a thousand snapshots cost no more than
// their layers.
func distinctLineages(views []*chunk.View, layers []layerParts) (lineages []chunk.Lineage, seen []bool) {
	seen = make([]bool, len(layers))
	d := directory{layers: layers}
	var previous chunk.Lineage
	for _, v := range views {
		lineage := v.Lineage()
		if n := len(lineage) - 1; n >= 0 && len(previous) == n+1 && slices.Equal(previous[:n], lineage[:n]) &&
			previous[n].From == lineage[n].From && previous[n].To < lineage[n].To {
			lineage = chunk.Lineage{{From: previous[n].To + 1, To: lineage[n].To}}
		}
		previous = v.Lineage()
		sees := false
		for _, r := range lineage {
			for n, _ := d.find(r.From); n < len(layers) && layers[n].seq <= r.To; n++ {
				seen[n], sees = true, true
			}
		}
		if sees {
			lineages = append(lineages, lineage)
		}
	}
	return lineages, seen
}

// firstUpTo returns the position of the newest entry whose sequence number is at most seq.
func firstUpTo(entries []rawEntry, seq chunk.Seq) int {
	return sort.Search(len(entries), func(n int) bool { return entries[n].seq <= seq })
}

// reach adds the blocks that a lineage reads from each entry to reached.
func reach(entries []rawEntry, lineage chunk.Lineage, reached []uint64) {
	left := all
	for _, r := range slices.Backward(lineage) {
		for n := firstUpTo(entries, r.To); n < len(entries) && entries[n].seq >= r.From; n++ {
			reached[n] |= entries[n].has() & left
			left &^= entries[n].has()
		}
	}
}
