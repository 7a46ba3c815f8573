package store

import (
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
)

// Lacking returns the flatten operations that a chunk of a clone needs, covering only the ranges
// that its views read from the parent. The parent's view is frozen, so the result cannot grow
// later.
func (s *Store) Lacking(ref chunk.Ref, views []*chunk.View) (ops []chunk.Op, err error) {
	if err := s.Err(); err != nil {
		return nil, err
	}
	lacks, err := s.index.Lacks(&chunk.Op{Ref: ref, Len: chunk.Size, Views: views}, false)
	var lacking layer.Lack // only its spans are needed, so all blocks can count as zeros
	for _, lack := range lacks {
		if lack.Unknown != 0 {
			return nil, s.lostSource(ref, views)
		}
		lacking.Zeros[lack.Part] = lack.Blocks()
	}
	lacking.Spans(chunk.MaxOp/chunk.BlockSize, func(first, n int) {
		ops = append(ops, chunk.Op{
			Kind: chunk.OpFlatten, Ref: ref, Off: uint32(first * chunk.BlockSize), Len: uint32(n * chunk.BlockSize), Views: views,
		})
	})
	return ops, err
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
	return fmt.Errorf("%w: a source of chunk %v was repaired during the call", ErrNotReady, ref)
}
