package store

import (
	"errors"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// Usage describes a store's used and free capacity.
type Usage struct {
	Used  uint64     // bytes of layer data, capped at the file system's used space
	Room  chunk.Room // capacity for new data, excluding the reserve and accepted writes
	Files uint64     // total inodes of the file system; 0 if it does not report them
}

const (
	// maxReservedFiles is the number of inodes held back from new data. A file system with few
	// inodes reserves fewer; see vfs.SharesOfFiles.
	maxReservedFiles = 16384
	// reserveShare is the inverse of the fraction of Options.ReserveBytes that is held in reserve
	// files.
	reserveShare = 8
)

// Usage returns the store's used and free capacity.
func (s *Store) Usage() (Usage, error) {
	space, err := s.fs.Space()
	if err != nil {
		return Usage{}, err
	}
	taken := s.load()
	taken.Bytes += uint64(s.opts.ReserveBytes + s.opts.KeepFreeBytes)
	taken.Files += min(maxReservedFiles, space.Files/vfs.SharesOfFiles)
	free := space.Free.With(s.reserve.Room())
	free.Bytes = s.capacity(free.Bytes)
	used := uint64(max(0, s.index.Stats().Blocks-s.data.Usage().Shared)) * chunk.BlockSize
	return Usage{Used: min(used, space.Taken), Room: free.Without(taken), Files: space.Files}, nil
}

// storedBytes returns the size of all layers, counting shared blocks in each.
func (s *Store) storedBytes() uint64 { return uint64(s.index.Stats().Blocks) * chunk.BlockSize }

// capacity returns the space for data, given the bytes that the file system and the reserve files
// have. Holes count as long as half of the reserve is left for the index and the journal.
func (s *Store) capacity(free uint64) uint64 {
	tight := free < uint64(s.opts.ReserveBytes)+s.load().Bytes+chunk.MaxOp
	s.data.SetTight(tight)
	s.pages.SetTight(tight)
	if free >= uint64(s.opts.ReserveBytes/2) {
		free += uint64(s.data.Usage().Holes) * chunk.BlockSize
	}
	return free
}

// measure returns the file system's usage, and tells the allocators whether it is short of space.
func (s *Store) measure() (vfs.Space, error) {
	space, err := s.fs.Space()
	if err == nil {
		s.capacity(space.Free.With(s.reserve.Room()).Bytes)
	}
	return space, err
}

// trim returns free slots to the file system while more reports true.
func (s *Store) trim(more func() bool) error {
	space, err := s.measure()
	if err != nil {
		return err
	}
	spares := sparesFor(space)
	s.spares.Store(int32(spares))
	return errors.Join(s.data.Trim(spares, more), s.pages.Trim(0, more))
}

// load returns an upper bound on the space that accepted writes have yet to allocate.
func (s *Store) load() chunk.Room {
	return chunk.Room{Bytes: s.journal.Load().Bytes + uint64(s.buffer.Bytes()+s.index.Stats().SaveBytes)}
}

// fillReserve recreates missing reserve files.
func (s *Store) fillReserve() {
	if err := s.reserve.Fill(s.opts.ReserveBytes / reserveShare); err != nil {
		s.log.Warn("cannot refill the space reserve", "err", err)
	}
}

// Admit returns [ErrNoSpace] if n more bytes of data would cut into the reserve. The primary calls
// it before it orders a write; Append accepts an ordered write regardless.
func (s *Store) Admit(n int) error {
	usage, err := s.Usage()
	if err != nil {
		return err
	}
	return usage.Room.Admit(n)
}
