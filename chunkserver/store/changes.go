package store

import (
	"errors"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
)

// ErrChangesUnknown means that the store cannot list all changes after an LSN, because it has no
// record of deletions that old. The caller must compare all chunks with [Store.Survey].
var ErrChangesUnknown = errors.New("changes are not recorded that far back")

// Changes is like [Store.Survey], but lists only the chunks that changed after LSN trusted. A chunk
// that was deleted since then is listed without layers.
func (s *Store) Changes(copyset chunk.CopysetID, after chunk.Ref, limit int, trusted chunk.LSN) ([]chunk.Survey, error) {
	if err := s.Err(); err != nil {
		return nil, err
	}
	if trusted == 0 {
		return nil, ErrChangesUnknown
	}
	refs, complete, err := s.index.Changed(copyset, trusted, after, limit)
	if err != nil {
		return nil, err
	}
	if !complete {
		return nil, ErrChangesUnknown
	}
	return s.SurveyChunks(withoutShadows(refs), trusted)
}

// SurveyChunks surveys the given chunks. The result is parallel to refs, and has no layers for a
// chunk that the store does not hold.
func (s *Store) SurveyChunks(refs []chunk.Ref, trusted chunk.LSN) ([]chunk.Survey, error) {
	if err := s.Err(); err != nil {
		return nil, err
	}
	chunks := make([]chunk.Survey, len(refs))
	for i, ref := range refs {
		layers, err := s.survey(ref, trusted)
		if err != nil {
			return nil, err
		}
		chunks[i] = chunk.Survey{Ref: ref, Layers: layers}
	}
	return chunks, nil
}

// survey summarizes the layers of a chunk, with the number of shared blocks in each fresh part.
func (s *Store) survey(ref chunk.Ref, trusted chunk.LSN) ([]chunk.LayerSurvey, error) {
	layers, _, err := s.index.Survey(ref, trusted)
	kin := s.index.Kin(ref)
	for n := 0; n < len(layers) && layers[n].Seq <= 1; n++ {
		l := &layers[n]
		for i := range index.Each(l.Fresh) {
			shared, _ := kin.SharedBlocks(l.Seq, i) // only an estimate needs them
			if shared == 0 {
				continue
			}
			if l.Shared == nil {
				l.Shared = make([]byte, len(l.Sizes))
			}
			l.Shared[bits.OnesCount64(l.Fresh&(1<<i-1))] = byte(bits.OnesCount64(shared))
		}
	}
	return layers, err
}

// Written returns the ascending indices of a volume's chunks in a copyset that have a layer in any
// of the ranges.
func (s *Store) Written(copyset chunk.CopysetID, volume chunk.VolumeID, ranges []chunk.Range) (indices []uint32, err error) {
	if err := s.Err(); err != nil {
		return nil, err
	}
	return s.index.Written(copyset, volume, ranges)
}

// Unwritten returns those of the copysets for which Written would return no chunk.
func (s *Store) Unwritten(copysets []chunk.CopysetID, volume chunk.VolumeID, ranges []chunk.Range) ([]chunk.CopysetID, error) {
	if err := s.Err(); err != nil {
		return nil, err
	}
	return s.index.Unwritten(copysets, volume, ranges)
}
