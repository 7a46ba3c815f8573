package store

import (
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/space"
)

// livesTime is the time budget of one Lives call.
const livesTime = 200 * time.Millisecond

// A Whole describes the volume whose blocks [Store.Lives] counts.
type Whole struct {
	ID        chunk.VolumeID
	Turns     []space.Turn
	UpTo      chunk.Seq // sequence number up to which Turns is complete
	Relatives bool      // other volumes may share its files after a flatten
}

// Lives counts a volume's blocks by lifetime, in the wanted chunks starting at from. It may stop
// early: next is the chunk at which to resume, or 0 at the end. The results of all calls add up to
// the total. wanted must depend only on the chunk's copyset.
func (s *Store) Lives(of Whole, from uint32, wanted func(index uint32) bool) (found space.Lives, next uint32, err error) {
	if err := s.failure(); err != nil {
		return nil, 0, stopped(err)
	}
	e := s.use()
	defer e.release()
	return e.lives(of, from, wanted)
}

// Altered returns the volumes whose block counts may have changed since Lives last reported them.
// It omits those already reported by the call that returned since. Pass now as since in the next
// call.
func (s *Store) Altered(since uint64) (volumes []chunk.VolumeID, now uint64) {
	e := s.use()
	defer e.release()
	return e.Altered(since)
}
