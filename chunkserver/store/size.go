package store

import (
	"errors"
	"io/fs"
	"path"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
)

// sizeTolerance is the inverse of the fraction of Usage.Size by which the store's files may change during its measurement.
const sizeTolerance = 256

// measureSize updates Usage.Size. It lists directories, which can wait for a drive that hangs, so Usage must not call it.
func (s *Store) measureSize() {
	before, errBefore := s.ownBytes()
	space, errSpace := s.fs.Space()
	after, errAfter := s.ownBytes()
	if err := errors.Join(errBefore, errSpace, errAfter); err != nil {
		s.log.Warn("cannot measure the drive's capacity; retaining the last result", "err", err)
		return
	}

	size := space.Free.Bytes + after
	if changed := max(before, after) - min(before, after); changed > size/sizeTolerance {
		return
	}
	s.size.Store(size - min(size, uint64(s.opts.ReserveBytes+s.opts.KeepFreeBytes)))
}

// ownBytes returns the space that the store's files take in its file system.
func (s *Store) ownBytes() (uint64, error) {
	// The files of the reserve and of an unconverted format are too many to visit.
	total := s.reserve.Room().Bytes + uint64(max(0, s.index.Stats().Unmoved))*chunk.BlockSize

	for _, dir := range []string{".", journal.Dir} {
		names, err := s.fs.List(dir)
		if err != nil {
			return 0, err
		}
		for _, name := range names {
			bytes, err := s.fs.Allocated(path.Join(dir, name))
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return 0, err
			}
			total += bytes
		}
	}
	return total, nil
}
