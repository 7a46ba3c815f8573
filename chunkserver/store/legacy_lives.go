package store

import (
	"errors"
	"math"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
)

// maxLives is the approximate limit on distinct lifetimes in one result.
const maxLives = 1 << 14

func (s *legacy) lives(of Whole, from uint32, wanted func(index uint32) bool) (found space.Lives, next uint32, err error) {
	began := time.Now()
	found = make(space.Lives)
	alike := make(map[string]uint64) // number of chunks for each encoded result
	for index, err := range s.layers.ChunksWithin([]chunk.VolumeID{of.ID}, from, math.MaxUint32) {
		if err != nil {
			return nil, 0, err
		}
		if !wanted(index) {
			continue
		}
		if index > from && (len(found)+len(alike) > maxLives || time.Since(began) > livesTime) {
			next = index
			break
		}
		ref := chunk.Ref{Volume: of.ID, Index: index}
		lives, err := s.layers.Lives(ref, of.Turns, of.UpTo)
		if err != nil {
			return nil, 0, err
		}
		if !of.Relatives {
			alike[lives]++
		} else if err := s.addOwned(found, ref, lives); err != nil {
			return nil, 0, err
		}
	}
	for lives, n := range alike {
		all, err := space.Parse([]byte(lives))
		if err != nil {
			return nil, 0, err
		}
		found.Add(all, n)
	}
	return found, next, nil
}

// addOwned adds a chunk's block counts to to, with the number of layers that share each file.
func (s *legacy) addOwned(to space.Lives, ref chunk.Ref, lives string) error {
	all, err := space.Parse([]byte(lives))
	owners := make(map[chunk.Seq]uint32)
	for life, n := range all {
		if _, known := owners[life.From]; !known {
			layers, failed := s.files.Owners(chunk.LayerID{Ref: ref, Seq: life.From})
			err = errors.Join(err, failed)
			owners[life.From] = 0
			if layers > 1 {
				owners[life.From] = uint32(layers)
			}
		}
		life.Owners = owners[life.From]
		to[life] += n
	}
	return err
}
