package index

import (
	"cmp"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A Lack lists the blocks of one part that a clone still reads from its parent.
type Lack struct {
	Part    int
	Sources []Source
	Zeros   uint64 // zero blocks of the parent that hide data
	Unknown uint64 // blocks that may be in a lost entry
}

// A Source is a set of blocks that a clone inherits from one layer.
type Source struct {
	From   chunk.LayerID
	Blocks uint64
	To     chunk.Seq // the layer of the clone that receives them
}

// Blocks returns all blocks in l.
func (l *Lack) Blocks() uint64 {
	blocks := l.Zeros | l.Unknown
	for _, s := range l.Sources {
		blocks |= s.Blocks
	}
	return blocks
}

// inherited is one part of a parent's view.
type inherited struct {
	sources []Source
	hidden  uint64 // blocks that read as zeros, although a visible layer has data
	unknown uint64
}

// Lacks returns the blocks in the range of a flatten that any of its views reads from the parent.
// If writer is set, the call is a writer.
//
// Blocks from the layer that supplies most of the chunk go to layer 0, and the others to layer 1.
// Only formats before 7 need that distinction, but replicas in all formats must have equal layers.
// If lost entries of the parent prevent that choice, all its blocks are Unknown.
func (t *Table) Lacks(op *chunk.Op, writer bool) (lacks []Lack, err error) {
	get := t.editable
	if !writer {
		get = func(ref chunk.Ref, i int) (part, error) { return t.lookup(ref, i, true) }
	}
	wanted, err := t.partsToResolve(op)
	if err != nil {
		return nil, err
	}
	parents := make(map[string]*[chunk.Parts]inherited)
	var main chunk.LayerID
	guessed := false
	for _, v := range op.Views {
		if v.Parent() == nil || parents[v.Parent().Key()] != nil {
			continue
		}
		parts := new([chunk.Parts]inherited)
		for i := range Each(wanted) {
			if parts[i], err = inherit(v.Parent(), op.Ref.Index, i, get); err != nil {
				return nil, err
			}
			guessed = guessed || parts[i].unknown != 0
		}
		parents[v.Parent().Key()] = parts
		if main == (chunk.LayerID{}) {
			main = mainSource(parts)
		}
	}
	for i, left := range PartsOf(op.Off, op.Len) {
		own, err := get(op.Ref, i)
		if err != nil {
			return nil, err
		}
		lack := Lack{Part: i}
		for _, v := range op.Views {
			if v.Parent() == nil || left == 0 {
				continue
			}
			missing := left
			for p, e := own, (rawEntry{}); p.next(&e); {
				if v.Lineage().Sees(e.seq) {
					missing &^= e.has()
				}
			}
			left &^= missing
			if _, lost := own.newestLost(v.Lineage()); lost {
				lack.Unknown |= missing
				continue
			}
			parent := &parents[v.Parent().Key()][i]
			lack.Zeros |= parent.hidden & missing
			lack.Unknown |= parent.unknown & missing
			for _, s := range parent.sources {
				s.Blocks &= missing
				if guessed {
					lack.Unknown |= s.Blocks
				} else if s.Blocks != 0 {
					if s.From != main {
						s.To = chunk.FlattenSeq
					}
					lack.Sources = append(lack.Sources, s)
				}
			}
		}
		if lack.Blocks() != 0 {
			lacks = append(lacks, lack)
		}
	}
	return lacks, nil
}

// partsToResolve returns the parts of the parents that a flatten must examine. If they have several layers or a lost
// entry, the choice of the main layer needs all parts. Otherwise those in the flatten's range suffice.
func (t *Table) partsToResolve(op *chunk.Op) (uint64, error) {
	wanted := TouchedParts(op)
	var only *chunk.LayerID
	widen := func(id chunk.LayerID, l layerParts) {
		if another := only != nil && *only != id; another || l.lost != 0 {
			wanted = all
		}
		only = &id
	}

	for _, view := range op.Views {
		if err := t.visible(view.Parent(), op.Ref.Index, widen); err != nil {
			return 0, err
		}
	}
	return wanted, nil
}

// inherit resolves part i of a view.
func inherit(view *chunk.View, index uint32, i int, get func(chunk.Ref, int) (part, error)) (in inherited, err error) {
	left, zero := all, uint64(0)
	for v := view; v != nil; v = v.Parent() {
		ref := chunk.Ref{Volume: v.Volume(), Index: index}
		p, err := get(ref, i)
		if err != nil {
			return in, err
		}
		floor, lost := p.newestLost(v.Lineage())
		for e := (rawEntry{}); p.next(&e) && e.seq >= floor; {
			if !v.Lineage().Sees(e.seq) {
				continue
			}
			if shown := e.data & left; shown != 0 {
				in.sources = append(in.sources, Source{From: chunk.LayerID{Ref: ref, Seq: e.seq}, Blocks: shown})
			}
			in.hidden |= e.data & zero
			zero |= e.zero & left
			left &^= e.has()
		}
		if lost {
			in.unknown = left | zero&^in.hidden // those zeros may or may not hide data
			break
		}
	}
	return in, nil
}

// mainSource returns the layer that supplies the most blocks, or the first of several.
func mainSource(parts *[chunk.Parts]inherited) (main chunk.LayerID) {
	blocks := make(map[chunk.LayerID]int)
	for i := range parts {
		for _, s := range parts[i].sources {
			blocks[s.From] += bits.OnesCount64(s.Blocks)
		}
	}
	for id, n := range blocks {
		if cmp.Or(cmp.Compare(blocks[main], n), cmp.Compare(id.Ref.Volume, main.Ref.Volume), cmp.Compare(id.Seq, main.Seq)) < 0 {
			main = id
		}
	}
	return main
}
