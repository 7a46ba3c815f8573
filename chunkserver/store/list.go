package store

import (
	"math"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
)

// Volumes returns the volumes that have layers in the store, in ascending order.
func (s *Store) Volumes() ([]chunk.VolumeID, error) {
	volumes, err := s.index.Volumes()
	return slices.DeleteFunc(volumes, isShadow), err
}

// Chunks returns the indices of the chunks that have a layer in any of the volumes, in ascending
// order.
func (s *Store) Chunks(volumes []chunk.VolumeID) ([]uint32, error) {
	return s.index.Chunks(volumes)
}

// Digest returns the digests of the layers of a chunk, in ascending order of Seq.
func (s *Store) Digest(ref chunk.Ref) ([]layer.Digest, error) {
	if err := s.Err(); err != nil {
		return nil, err
	}
	layers, unknown, err := s.index.Survey(ref, math.MaxUint64)
	if unknown != 0 {
		return nil, &LostError{Ref: ref, Parts: unknown}
	}
	var digests []layer.Digest
	for _, l := range layers {
		digests = append(digests, layer.Digest{Seq: l.Seq, Digest: l.Digest})
	}
	return digests, err
}
