package store

import (
	"errors"
	"fmt"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
)

// The names in this file served the formats before 7.

// Advance does nothing.
//
// Deprecated: [Open] converts the directory.
func (s *Store) Advance(version int) error { return nil }

// Advanced returns true.
//
// Deprecated: Every open store has format 7.
func (s *Store) Advanced() bool { return true }

// Sharing returns true.
//
// Deprecated: Every open store accepts copies with shares.
func (s *Store) Sharing() bool { return true }

// Move is one step of a layer merge.
//
// Deprecated: Format 7 needs no merges.
type Move = layer.Move

// Scattered returns nil.
//
// Deprecated: Format 7 needs no merges.
func (s *Store) Scattered() []chunk.Entry { return nil }

// Moves returns no moves.
//
// Deprecated: Format 7 needs no merges.
func (s *Store) Moves(purge *chunk.Op) ([]layer.Move, error) { return nil, nil }

// Moved returns the operations that execute a move: they write the older layer's blocks to the
// younger layer. It returns a [DamageError] if a block is corrupt.
//
// No lock is held between Moves and Moved. If a purge, trim, resync or drop has removed any of
// the blocks in the meantime, Moved returns [ErrNotReady] and the caller must plan again.
//
// Deprecated: Format 7 needs no merges.
func (s *Store) Moved(ref chunk.Ref, m layer.Move) (ops []chunk.Op, err error) {
	from := chunk.LayerID{Ref: ref, Seq: m.From}
	var (
		p       layer.Part
		content []byte
		wrong   uint64
	)
	if m.Data == 0 {
		p, err = s.part(from, m.Part)
	} else {
		p, content, wrong, err = s.readPart(chunk.Part{Ref: ref, Seq: m.From, Part: uint8(m.Part)})
	}
	if err != nil {
		return nil, err
	}
	if m.Data&^p.Data != 0 || m.Zero&^p.Zero != 0 {
		return nil, fmt.Errorf("%w: part %d of %v changed after its move was planned", ErrNotReady, m.Part, from)
	}
	if bad := wrong & m.Data; bad != 0 {
		return nil, s.damagedAt(from, m.Part*chunk.PartBlocks+bits.TrailingZeros64(bad))
	}
	add := func(kind chunk.OpKind, blocks uint64) error {
		return layer.InPart(m.Part, blocks).Runs(func(first, n int) error {
			op := chunk.Op{
				Kind: kind, Ref: ref, Token: chunk.Token{Seq: m.To},
				Off: uint32(first * chunk.BlockSize), Len: uint32(n * chunk.BlockSize),
			}
			if in := first % chunk.PartBlocks; kind == chunk.OpWrite {
				op.Data, op.Sums = content[in*chunk.BlockSize:][:op.Len], p.Sums[in:in+n]
			}
			ops = append(ops, op)
			return nil
		})
	}
	err = errors.Join(add(chunk.OpZero, m.Zero), add(chunk.OpWrite, m.Data))
	return ops, err
}
