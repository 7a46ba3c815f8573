package store

import (
	"errors"

	"github.com/localsnap/localsnap/chunkserver/chunk"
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
	e := s.packed.Load()
	if e == nil || trusted == 0 {
		return nil, ErrChangesUnknown
	}
	refs, complete, err := e.index.Changed(copyset, trusted, after, limit)
	if err != nil {
		return nil, err
	}
	if !complete {
		return nil, ErrChangesUnknown
	}
	return s.SurveyChunks(refs, trusted)
}

// SurveyChunks surveys the given chunks. The result is parallel to refs, and has no layers for a
// chunk that the store does not hold.
func (s *Store) SurveyChunks(refs []chunk.Ref, trusted chunk.LSN) ([]chunk.Survey, error) {
	if err := s.Err(); err != nil {
		return nil, err
	}
	e := s.use()
	defer e.release()
	chunks := make([]chunk.Survey, len(refs))
	for i, ref := range refs {
		layers, err := e.Survey(ref, trusted)
		if err != nil {
			return nil, err
		}
		chunks[i] = chunk.Survey{Ref: ref, Layers: layers}
	}
	return chunks, nil
}

// Written returns the ascending indices of a volume's chunks in a copyset that have a layer in any
// of the ranges.
func (s *Store) Written(copyset chunk.CopysetID, volume chunk.VolumeID, ranges []chunk.Range) (indices []uint32, err error) {
	if err := s.Err(); err != nil {
		return nil, err
	}
	e := s.use()
	defer e.release()
	return e.written(copyset, volume, ranges)
}
