package store

import (
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Aliases of the errors in package chunk that callers of a store handle.
var (
	ErrDamaged = chunk.ErrDamaged
	ErrNoSpace = chunk.ErrNoSpace
	ErrStopped = chunk.ErrStopped
)

// DamageError is an [ErrDamaged] that identifies the corrupt block for [Store.Repair].
type DamageError struct {
	Ref   chunk.Ref
	Seq   chunk.Seq
	Block int
}

func (e *DamageError) Error() string {
	return fmt.Sprintf("%v: block %d of %v", ErrDamaged, e.Block, chunk.LayerID{Ref: e.Ref, Seq: e.Seq})
}

// Unwrap returns ErrDamaged.
func (e *DamageError) Unwrap() error { return ErrDamaged }
