package store

import (
	"context"
	"errors"
	"iter"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/chunkserver/store/journal"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

// An engine stores layers in one directory format. The Store owns the journal, the histories and
// the scrub schedule, and leaves the rest to its engine: packed for format 7, or legacy.
type engine interface {
	// release ends a use; see Store.use.
	release()

	// restore loads the engine's part of a checkpoint.
	restore(saved *capture) error
	// recover prepares the directory after a crash, and calls replay.
	recover(saved *capture, replay func() error) error

	// These apply records. applying must be held.
	execute(r *journal.Record, by layer.Stamp) error
	replace(r *journal.Record, by layer.Stamp) error
	clear(ref chunk.Ref, by layer.Stamp) error
	// resynced reports that a replica became whole at lsn, and may have missed earlier deletions.
	resynced(copyset chunk.CopysetID, lsn chunk.LSN)

	// prefetch starts loading the metadata that an accepted operation needs. It does not block.
	prefetch(op *chunk.Op)
	// claim allocates n slots, or returns nil. They must be used by a record, or unclaimed.
	claim(n int) []slots.ID
	unclaim(in []slots.ID)
	WriteSlots(in []slots.ID, data []byte) error
	ReadSlots(in []slots.ID) ([]byte, error)

	checkpoint(last bool) error
	// pressure reports whether the unsaved state calls for a checkpoint, and whether appends must
	// wait for it.
	pressure() (due, full bool)
	// hasNeedless reports whether a checkpoint would free space. ticks counts the periods of
	// Options.FreeEvery since the last one.
	hasNeedless(ticks int) bool
	usage() engineUsage

	readAt(view *chunk.View, ref chunk.Ref, p []byte, off uint32) error
	startRead(ring *vfs.Ring, view *chunk.View, ref chunk.Ref, p []byte, first int, done func(filled bool))
	readPart(of chunk.Part) (p layer.Part, content []byte, wrong uint64, err error)
	// dataIn returns a set that, within a byte range of a view, has the blocks that hold data.
	dataIn(view *chunk.View, ref chunk.Ref, off, n uint32) (chunk.BlockSet, error)

	// check and checkChunk verify blocks, and pass their number to pace after each read.
	check(ctx context.Context, report func(Finding), pace func(context.Context, int) error) error
	checkChunk(ctx context.Context, ref chunk.Ref, report func(Finding), pace func(context.Context, int) error) error
	// audit compares the allocator with the references. Nothing may change meanwhile.
	audit(report func(error)) error
	repair(id chunk.LayerID, block int, content []byte) error

	written(copyset chunk.CopysetID, volume chunk.VolumeID, ranges []chunk.Range) ([]uint32, error)
	lives(of Whole, from uint32, wanted func(index uint32) bool) (space.Lives, uint32, error)

	// These queries are those of layer.Table.
	Volumes() ([]chunk.VolumeID, error)
	Chunks(volumes []chunk.VolumeID) ([]uint32, error)
	ChunksOf(copyset chunk.CopysetID, after chunk.Ref, limit int) ([]chunk.Ref, error)
	ChunksWithin(volumes []chunk.VolumeID, from, until uint32) iter.Seq2[uint32, error]
	Altered(since uint64) ([]chunk.VolumeID, uint64)
	Part(id chunk.LayerID, i int) (layer.Part, error)
	Layers(ref chunk.Ref) ([]layer.Info, error)
	Digests(ref chunk.Ref) ([]layer.Digest, error)
	Survey(ref chunk.Ref, trusted chunk.LSN) ([]chunk.LayerSurvey, error)
	Diff(view, base *chunk.View, index uint32) (layer.Set, error)
	Lacks(op *chunk.Op) (layer.Lack, error)
}

// engineUsage holds an engine's byte counts.
type engineUsage struct {
	stored    uint64 // layer data, counting shared blocks in each layer
	used      uint64 // see Usage.Used
	unwritten uint64 // yet to be allocated on disk
}

// current returns the engine. A conversion replaces it while it holds the checkpoint lock,
// repairing and applying. A caller that holds none of them and reads files must call use instead.
func (s *Store) current() engine {
	if e := s.packed.Load(); e != nil {
		return e
	}
	return s.legacy
}

// use returns the engine, whose files stay open until the caller calls release.
func (s *Store) use() engine {
	if e := s.packed.Load(); e != nil {
		return e
	}
	s.legacy.users.Add(1)
	if e := s.packed.Load(); e != nil {
		s.legacy.release()
		return e
	}
	return s.legacy
}

func (s *Store) closeEngines() (err error) {
	if s.legacy != nil {
		err = s.legacy.close()
	}
	if e := s.packed.Load(); e != nil {
		err = errors.Join(err, e.close())
	}
	return err
}
