package store

import (
	"errors"
	"iter"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/layer"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// legacy is the engine of directory formats 4 to 6, which store each layer in a file. It is frozen,
// and serves a directory until that is converted. The files legacy_*.go and the packages layer and
// files belong to it.
type legacy struct {
	*Store
	layers *layer.Table
	files  *files.Set
	slots  *slots.Space
	db     *meta

	light       atomic.Bool    // the last checkpoint had no layer files to sync
	freePending atomic.Bool    // freeing is incomplete, and the next checkpoint should resume it
	changing    [64]sync.Mutex // striped by chunk index; see lock. Acquired after applying.

	// For the conversion.
	users   atomic.Int64 // calls in progress; see Store.use
	claims  claims
	touched touched
	closing sync.Once
}

func newLegacy(s *Store, layerFiles *files.Set) *legacy {
	layers := layer.NewTable(s.meta.db.DB, layer.Limits{Bytes: s.opts.CacheBytes / 2, Apart: s.opts.Apart})
	return &legacy{Store: s, layers: layers, files: layerFiles, slots: slots.NewSpace(), db: s.meta}
}

// retired reports whether the directory has been converted since the caller chose this engine.
func (s *legacy) retired() bool { return s.packed.Load() != nil }

func (s *legacy) release() { s.users.Add(-1) }

func (s *legacy) close() (err error) {
	s.closing.Do(func() { err = errors.Join(s.files.Close(), s.db.close()) })
	return err
}

func (s *legacy) prefetch(*chunk.Op)                  {}
func (s *legacy) resynced(chunk.CopysetID, chunk.LSN) {}
func (s *legacy) audit(func(error)) error             { return nil }

func (s *legacy) claim(n int) []slots.ID {
	if !s.claims.add(n) {
		return nil
	}
	in := s.slots.Claim(n)
	s.claims.done(n - len(in))
	return in
}

func (s *legacy) unclaim(in []slots.ID) {
	s.slots.Free(in)
	s.claims.done(len(in))
}

func (s *legacy) WriteSlots(in []slots.ID, data []byte) error { return s.files.WriteSlots(in, data) }
func (s *legacy) ReadSlots(in []slots.ID) ([]byte, error)     { return s.files.ReadSlots(in) }

func (s *legacy) usage() engineUsage {
	used := uint64(s.layers.Used()) * chunk.BlockSize
	return engineUsage{stored: used, used: used, unwritten: uint64(s.files.Unwritten())}
}

func (s *legacy) Volumes() ([]chunk.VolumeID, error)                { return s.layers.Volumes() }
func (s *legacy) Chunks(volumes []chunk.VolumeID) ([]uint32, error) { return s.layers.Chunks(volumes) }
func (s *legacy) Altered(since uint64) ([]chunk.VolumeID, uint64)   { return s.layers.Altered(since) }
func (s *legacy) Part(id chunk.LayerID, i int) (layer.Part, error)  { return s.layers.Part(id, i) }
func (s *legacy) Lacks(op *chunk.Op) (layer.Lack, error)            { return s.layers.Lacks(op) }
func (s *legacy) Digests(ref chunk.Ref) ([]layer.Digest, error)     { return s.layers.Digests(ref) }
func (s *legacy) Layers(ref chunk.Ref) ([]layer.Info, error)        { return s.layers.Layers(ref) }

func (s *legacy) Diff(view, base *chunk.View, index uint32) (layer.Set, error) {
	return s.layers.Diff(view, base, index)
}

func (s *legacy) Survey(ref chunk.Ref, trusted chunk.LSN) ([]chunk.LayerSurvey, error) {
	return s.layers.Survey(ref, trusted)
}

func (s *legacy) ChunksOf(copyset chunk.CopysetID, after chunk.Ref, limit int) ([]chunk.Ref, error) {
	return s.layers.ChunksOf(copyset, after, limit)
}

func (s *legacy) ChunksWithin(volumes []chunk.VolumeID, from, until uint32) iter.Seq2[uint32, error] {
	return s.layers.ChunksWithin(volumes, from, until)
}

func (s *legacy) written(copyset chunk.CopysetID, volume chunk.VolumeID, ranges []chunk.Range) (indices []uint32, err error) {
	inRanges := func(l layer.Digest) bool {
		return slices.ContainsFunc(ranges, func(r chunk.Range) bool { return r.From <= l.Seq && l.Seq <= r.To })
	}
	for after := (chunk.Ref{Volume: volume - 1, Index: ^uint32(0)}); ; {
		refs, err := s.layers.ChunksOf(copyset, after, 256)
		if err != nil || len(refs) == 0 {
			return indices, err
		}
		for _, after = range refs {
			if after.Volume != volume {
				return indices, nil
			}
			layers, err := s.layers.Digests(after)
			if err != nil {
				return nil, err
			}
			if slices.ContainsFunc(layers, inRanges) {
				indices = append(indices, after.Index)
			}
		}
	}
}
