package store

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// Aliases of the errors in package chunk that callers of a store handle.
var (
	ErrDamaged  = chunk.ErrDamaged
	ErrNoSpace  = chunk.ErrNoSpace
	ErrNotReady = chunk.ErrNotReady
	ErrStopped  = chunk.ErrStopped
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

// missingFile reports the loss of a file without which the store cannot be opened.
func missingFile(name string) error { return fmt.Errorf("%w: file %q is missing", ErrDamaged, name) }

// requireFile returns an error unless a file exists.
func requireFile(dir vfs.FS, name string) error {
	file, err := dir.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return missingFile(name)
	} else if err != nil {
		return err
	}
	return file.Close()
}
