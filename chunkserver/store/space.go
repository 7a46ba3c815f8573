package store

import (
	"errors"
	"math"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// Usage describes a store's used and free capacity.
type Usage struct {
	Used  uint64     // bytes of distinct layer data, capped at the file system's used space
	Index uint64     // bytes of index pages, as of the last checkpoint
	Room  chunk.Room // capacity for new data, excluding the reserve and accepted writes
	Files uint64     // total inodes of the file system; 0 if it does not report them

	// Size is the size of the file system in bytes, less the reserve and the files of other programs. The store's own
	// data does not change it. It is a few seconds old, and 0 if it is unknown.
	Size uint64

	Reserve     uint64 // see Options.ReserveBytes
	ReserveLeft uint64 // the part of Reserve that is free on the file system

	// Starved means that only the space for deletions is left, so the index must not grow.
	Starved bool
}

const (
	// maxReservedFiles is the number of inodes held back from new data. A file system with few
	// inodes reserves fewer; see vfs.SharesOfFiles.
	maxReservedFiles = 16384
	// reserveShare is the inverse of the fraction of Options.ReserveBytes that is held in reserve
	// files.
	reserveShare = 8
	// deletionShare is the inverse of the fraction that is kept for the checkpoints that delete data.
	deletionShare = 32
)

// Usage returns the store's used and free capacity.
func (s *Store) Usage() (Usage, error) {
	space, err := s.fs.Space()
	if err != nil {
		return Usage{}, err
	}
	reserve := chunk.Room{Bytes: uint64(s.opts.ReserveBytes), Files: min(maxReservedFiles, space.Files/vfs.SharesOfFiles)}
	taken := s.load()
	taken.Bytes += uint64(s.opts.KeepFreeBytes)
	free := space.Free.With(s.reserve.Room())
	usage := Usage{Files: space.Files, Size: s.size.Load(), Reserve: reserve.Bytes, Starved: s.spareBytes(space) < 0}
	if usage.Starved && s.index.Stats().SaveBytes > 0 {
		s.demandCheckpoint() // the unsaved records need less space than their estimate
	}
	if left := free.Without(taken); left.Files >= reserve.Files/2 {
		usage.ReserveLeft = min(left.Bytes, reserve.Bytes)
	}
	free.Bytes = s.capacity(free.Bytes)
	usage.Room = free.Without(taken).Without(reserve)
	usage.Used = min(uint64(s.index.Distinct())*chunk.BlockSize, space.Taken)
	usage.Index = uint64(s.pages.Usage().Used) * chunk.BlockSize
	return usage, nil
}

// spareBytes returns the space that the journal and the index can still take, without that for deletions. It is
// negative if they have taken some of that.
func (s *Store) spareBytes(space vfs.Space) int64 {
	free := space.Free.With(s.reserve.Room()).Bytes
	return int64(min(free, math.MaxInt64)) - int64(s.load().Bytes) - s.opts.ReserveBytes/deletionShare
}

// journalRoom returns spareBytes for the journal. If the space is unknown, the journal finds the error itself.
func (s *Store) journalRoom() int64 {
	space, err := s.fs.Space()
	if err != nil {
		return math.MaxInt64
	}
	return s.spareBytes(space)
}

// storedBytes returns the size of all layers, counting shared blocks in each.
func (s *Store) storedBytes() uint64 { return uint64(s.index.Stats().Blocks) * chunk.BlockSize }

// capacity returns the space for data, given the bytes that the file system and the reserve files
// have. Holes count as long as half of the reserve is left for the index and the journal.
//
// A few additional segments of the journal count too, because the reserve is meant for them. Otherwise
// overwrites alone could use up the last space for data.
func (s *Store) capacity(free uint64) uint64 {
	reserve := uint64(s.opts.ReserveBytes)
	tight := free < reserve+s.load().Bytes+chunk.MaxOp
	s.data.SetTight(tight)
	s.pages.SetTight(tight)
	if free >= reserve/2 {
		free += uint64(s.data.Usage().Holes)*chunk.BlockSize + min(s.journal.ExtraBytes(), reserve/4)
	}
	s.limitBacklog(free - min(free, reserve))
	return free
}

// minCheckpointBytes is the backlog of the journal at which a full store takes a checkpoint.
const minCheckpointBytes = 16 << 20

// limitBacklog makes checkpoints more frequent as the space for data runs out. Overwrites need space until the
// next checkpoint, both in the journal and for the blocks that they replace.
func (s *Store) limitBacklog(room uint64) {
	limit := min(s.opts.CheckpointBytes, max(minCheckpointBytes, int64(room/8)))
	s.checkpointBytes.Store(limit)
	s.limitSpares()
}

// limitSpares sets the number of spare segments that the journal retains on the drive.
func (s *Store) limitSpares() {
	spares := sparedSegments(s.checkpointBytes.Load(), s.format.Get().SegmentBytes)
	if s.journal.OnDevice() {
		spares = journal.ReservedSegments
	}
	s.journal.SetSpared(spares)
}

// sparedSegments returns the number of segments that one checkpoint frees, and the next.
func sparedSegments(checkpointBytes, segmentBytes int64) int {
	return 2 + int(max(0, checkpointBytes)/segmentBytes)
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

// Admit returns [ErrNoSpace] if n more bytes of data would cut into the reserve. Append
// accepts an ordered write regardless.
func (s *Store) Admit(n int) error {
	usage, err := s.Usage()
	if err != nil {
		return err
	}
	return usage.Room.Admit(n)
}

// journalBudget implements [journal.Budget].
type journalBudget struct{ store *Store }

func (b journalBudget) Room() int64 { return b.store.journalRoom() }
