package store

import (
	"context"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
	"github.com/localsnap/localsnap/chunkserver/store/internal/index"
)

const (
	// livesTime is the time budget of one Lives call.
	livesTime = 200 * time.Millisecond
	// refineTime is the time that a space query spends on corrections if it already has a result.
	refineTime = 50 * time.Millisecond
	// recountTimeout bounds the wait of a space query for a checkpoint.
	recountTimeout = time.Minute
)

// A Whole describes the volume whose blocks [Store.Lives] counts.
type Whole struct {
	ID        chunk.VolumeID
	Turns     []space.Turn
	UpTo      chunk.Seq // sequence number up to which Turns is complete
	Relatives bool      // other volumes may share its files after a flatten
}

// Lives counts a volume's blocks by lifetime, in the wanted chunks. Until it has all counts, it returns
// none and a next other than 0, and the caller must call again. from is ignored. wanted must depend
// only on the chunk's copyset.
func (s *Store) Lives(of Whole, from uint32, wanted func(index uint32) bool) (found space.Lives, next uint32, err error) {
	if err := s.failure(); err != nil {
		return nil, 0, stopped(err)
	}
	q := index.Query{Volume: of.ID, Turns: of.Turns, Wanted: wanted}
	lives, stale := s.index.Lives(q)
	if lives == nil || stale && len(s.checkpointing) == 0 {
		ctx, cancel := context.WithTimeout(context.Background(), recountTimeout)
		defer cancel()
		if err := s.lockCheckpoint(ctx); err != nil {
			return nil, 0, err
		}
		defer s.unlockCheckpoint()
		limit := refineTime
		if lives == nil {
			limit = livesTime
		}
		if err := s.Err(); err != nil {
			return nil, 0, err
		}
		if err := s.index.Recount(q, time.Now().Add(limit), s.update); err != nil {
			return nil, 0, err
		}
		if lives, _ = s.index.Lives(q); lives == nil {
			return space.Lives{}, 1, nil
		}
	}
	return lives, 0, nil
}

// Altered returns the volumes whose block counts may have changed since Lives last reported them.
// It omits those already reported by the call that returned since. Pass now as since in the next
// call.
func (s *Store) Altered(since uint64) (volumes []chunk.VolumeID, now uint64) {
	return s.index.Altered(since)
}
