package fsm

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// A size is exact if it is not a multiple of 1 GiB.
const (
	sizeUnit     = 1 << 30
	minExactSize = 64 << 10
)

// IsExactSize reports whether a volume size is not a multiple of 1 GiB.
func IsExactSize(size uint64) bool { return size%sizeUnit != 0 }

func (s *State) checkSize(bytes uint64) error {
	limits := s.Settings()
	if s.Format() >= 7 {
		limits.MinSize = min(limits.MinSize, minExactSize)
	}
	if bytes < limits.MinSize || bytes > limits.MaxSize {
		return refuse(InvalidArgument, "the size of a volume must be %s to %s", bytesize.Text(limits.MinSize), bytesize.Text(limits.MaxSize))
	}
	if bytes%chunk.BlockSize != 0 {
		return refuse(InvalidArgument, "size of %d bytes: must be a multiple of %d", bytes, chunk.BlockSize)
	}
	return nil
}
