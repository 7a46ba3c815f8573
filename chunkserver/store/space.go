package store

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// Usage describes a store's used and free capacity.
type Usage struct {
	Used  uint64     // bytes of layer data, capped at the file system's used space; formats up to 6 count shared blocks in each layer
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
	taken.Bytes += uint64(s.opts.ReserveBytes)
	taken.Files += min(maxReservedFiles, space.Files/vfs.SharesOfFiles)
	free := space.Free.With(s.reserve.Room())
	if e := s.packed.Load(); e != nil {
		free.Bytes = e.capacity(free.Bytes)
	}
	return Usage{Used: min(s.usage().used, space.Taken), Room: free.Without(taken), Files: space.Files}, nil
}

func (s *Store) usage() engineUsage {
	e := s.use()
	defer e.release()
	return e.usage()
}

// load returns an upper bound on the space that accepted writes have yet to allocate.
func (s *Store) load() chunk.Room {
	load := s.journal.Load()
	load.Bytes += s.usage().unwritten
	if s.packed.Load() != nil {
		load.Files = 0 // no record creates a file
	}
	return load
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

// Volumes returns the volumes that have layers in the store, in ascending order.
func (s *Store) Volumes() ([]chunk.VolumeID, error) {
	e := s.use()
	defer e.release()
	return e.Volumes()
}

// Chunks returns the indices of the chunks that have a layer in any of the volumes, in ascending
// order.
func (s *Store) Chunks(volumes []chunk.VolumeID) ([]uint32, error) {
	e := s.use()
	defer e.release()
	return e.Chunks(volumes)
}

// Digest returns the digests of the layers of a chunk, in ascending order of Seq.
func (s *Store) Digest(ref chunk.Ref) ([]layer.Digest, error) {
	if err := s.Err(); err != nil {
		return nil, err
	}
	e := s.use()
	defer e.release()
	return e.Digests(ref)
}
