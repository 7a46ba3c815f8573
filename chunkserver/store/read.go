package store

import (
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
)

// ReadAt reads len(p) bytes at off from chunk ref, as view sees it. ref must belong to the view's
// volume, and the range must be block-aligned and within the chunk. If a block does not match its
// checksum, the error is [ErrDamaged] and p is undefined.
func (s *Store) ReadAt(view *chunk.View, ref chunk.Ref, p []byte, off uint32) error {
	if err := s.checkRead(view, ref, off, len(p)); err != nil {
		return err
	}
	return s.readAt(view, ref, p, off)
}

func (s *Store) checkRead(view *chunk.View, ref chunk.Ref, off uint32, n int) error {
	if err := s.failure(); err != nil {
		return stopped(err)
	}
	if n > chunk.Size || !chunk.InChunk(off, uint32(n), chunk.Size) || view.Volume() != ref.Volume {
		return fmt.Errorf("%w: %d bytes at %d of chunk %v in a view of volume %d", chunk.ErrInvalid, n, off, ref, view.Volume())
	}
	return nil
}

// ReadsZeros reports whether a range of a view is known to have no data. It returns false if the index cannot
// tell, for example because a record is lost.
func (s *Store) ReadsZeros(view *chunk.View, ref chunk.Ref, off, n uint32) bool {
	if s.checkRead(view, ref, off, int(n)) != nil {
		return false
	}
	found, err := s.index.HasData(view, ref.Index, off, n)
	return err == nil && !found
}

// blockOf returns block i of p.
func blockOf(p []byte, i int) []byte { return p[i*chunk.BlockSize:][:chunk.BlockSize] }

// Extent is a byte range of a view that either holds data or reads as zeros.
type Extent struct {
	Off, Len uint32
	Data     bool
}

// Extents divides a range of a view into alternating data and zero extents.
func (s *Store) Extents(view *chunk.View, ref chunk.Ref, off, n uint32) ([]Extent, error) {
	if err := s.checkRead(view, ref, off, int(n)); err != nil {
		return nil, err
	}
	var parts uint64
	for i := range index.PartsOf(off, n) {
		parts |= 1 << i
	}
	data, err := s.index.Diff(view, nil, ref.Index, parts)
	if err != nil {
		return nil, err
	}
	if data == (chunk.BlockSet{}) {
		return []Extent{{off, n, false}}, nil
	}
	var extents []Extent
	for at := off; at < off+n; at += chunk.BlockSize {
		has := data[at/chunk.PartSize]>>(at/chunk.BlockSize%chunk.PartBlocks)&1 != 0
		if last := len(extents) - 1; last >= 0 && extents[last].Data == has {
			extents[last].Len += chunk.BlockSize
		} else {
			extents = append(extents, Extent{at, chunk.BlockSize, has})
		}
	}
	return extents, nil
}
