package store

import (
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
)

// DataBlocks returns a bitmap of the blocks that hold data in a part. It reads only metadata.
func (s *Store) DataBlocks(of chunk.Part) (uint64, error) {
	if of.Part >= chunk.Parts {
		return 0, fmt.Errorf("%w: part %d is outside the chunk", chunk.ErrInvalid, of.Part)
	}
	p, err := s.part(chunk.LayerID{Ref: of.Ref, Seq: of.Seq}, int(of.Part))
	return p.Data, err
}

// part returns the metadata of part i of a layer.
func (s *Store) part(id chunk.LayerID, i int) (layer.Part, error) {
	entry, err := s.entry(partOf(id, i))
	return describe(&entry), err
}

// describe returns the logical content of an entry.
func describe(entry *index.Entry) layer.Part {
	return layer.Part{Data: entry.Data, Zero: entry.Zero, Sums: entry.Sums}
}
