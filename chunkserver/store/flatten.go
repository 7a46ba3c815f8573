package store

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Lacking returns the flatten operations that a chunk of a clone needs, covering only the ranges
// that its views read from the parent. The parent's view is frozen, so the result cannot grow
// later.
func (s *Store) Lacking(ref chunk.Ref, views []*chunk.View) (ops []chunk.Op, err error) {
	if err := s.Err(); err != nil {
		return nil, err
	}
	e := s.use()
	defer e.release()
	lacks, err := e.Lacks(&chunk.Op{Ref: ref, Len: chunk.Size, Views: views})
	lacks.Spans(chunk.MaxOp/chunk.BlockSize, func(first, n int) {
		ops = append(ops, chunk.Op{
			Kind: chunk.OpFlatten, Ref: ref, Off: uint32(first * chunk.BlockSize), Len: uint32(n * chunk.BlockSize), Views: views,
		})
	})
	return ops, err
}
