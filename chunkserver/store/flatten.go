package store

import (
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
)

// Lacking returns the flatten operations that a chunk of a clone needs, covering only the ranges
// that its views read from the parent. The parent's view is frozen, so the result cannot grow
// later. It returns chunk.ErrInvalid if a flatten would change the content of a view.
func (s *Store) Lacking(ref chunk.Ref, views []*chunk.View) (ops []chunk.Op, err error) {
	if err := s.Err(); err != nil {
		return nil, err
	}
	if views, err = s.safeViews(ref, views); err != nil {
		return nil, err
	}

	lacks, err := s.index.Lacks(&chunk.Op{Ref: ref, Len: chunk.Size, Views: views}, false)
	var lacking chunk.BlockSet
	for _, lack := range lacks {
		if lack.Unknown != 0 {
			return nil, s.lostSource(ref, views)
		}
		lacking[lack.Part] = lack.Blocks()
	}
	return flattensOf(ref, views, &lacking), err
}

// flattensOf returns the fewest operations that cover some blocks of a chunk. Each begins and ends with one of them.
func flattensOf(ref chunk.Ref, views []*chunk.View, blocks *chunk.BlockSet) (ops []chunk.Op) {
	for part, inPart := range blocks {
		for i := range index.Each(inPart) {
			off := uint32(part*chunk.PartBlocks+i) * chunk.BlockSize
			if len(ops) == 0 || off-ops[len(ops)-1].Off >= chunk.MaxOp {
				ops = append(ops, chunk.Op{Kind: chunk.OpFlatten, Ref: ref, Off: off, Views: views})
			}

			last := &ops[len(ops)-1]
			last.Len = off + chunk.BlockSize - last.Off
		}
	}
	return ops
}

// safeViews returns the views that the flatten of a chunk may carry.
//
// A view that misses chunk.FlattenSeq is harmless if the flatten stores nothing in that layer. Otherwise the view must
// need no block of the parent, and the operation must omit it, because a purge may free the view's own blocks first.
func (s *Store) safeViews(ref chunk.Ref, views []*chunk.View) ([]*chunk.View, error) {
	risky := slices.DeleteFunc(slices.Clone(views), func(v *chunk.View) bool { return !v.MissesFlatten() })
	if len(risky) == 0 {
		return views, nil
	}

	needed, err := s.index.Lacks(&chunk.Op{Ref: ref, Len: chunk.Size, Views: risky}, false)
	if err != nil {
		return nil, err
	}
	if len(needed) == 0 {
		return slices.DeleteFunc(slices.Clone(views), (*chunk.View).MissesFlatten), nil
	}

	onlyParent := chunk.NewView(ref.Volume, nil, risky[0].Parent())
	inherited, err := s.index.Lacks(&chunk.Op{Ref: ref, Len: chunk.Size, Views: []*chunk.View{onlyParent}}, false)
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(inherited, fillsFlattenSeq) {
		return nil, fmt.Errorf("%w: a flatten would change chunk %v, because a view does not see layer %d", chunk.ErrInvalid, ref, chunk.FlattenSeq)
	}
	return views, nil
}

// fillsFlattenSeq reports whether a flatten may store some of the blocks in layer chunk.FlattenSeq.
func fillsFlattenSeq(lack index.Lack) bool {
	return lack.Unknown != 0 || slices.ContainsFunc(lack.Sources, func(s index.Source) bool { return s.To == chunk.FlattenSeq })
}

// lostSource returns the LostError of a chunk on which a flatten depends.
func (s *Store) lostSource(ref chunk.Ref, views []*chunk.View) error {
	for _, view := range views {
		for _, volume := range volumesOf(view) {
			if _, err := s.Digest(chunk.Ref{Volume: volume, Index: ref.Index}); err != nil {
				return err
			}
		}
	}
	return fmt.Errorf("%w: a source of chunk %v was repaired during the call", chunk.ErrNotReady, ref)
}
