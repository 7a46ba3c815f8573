package chunkserver

import (
	"context"
	"fmt"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// spaceTime is the approximate time limit for one wire.Space request. The leader requests the rest
// after a pause.
const spaceTime = 500 * time.Millisecond

// space reports the local space usage of volumes. It reads the store whether or not this
// chunkserver is still the primary, so the figures may be slightly stale.
func (s *Server) space(ctx context.Context, req wire.Space) (answer wire.Spaced, err error) {
	if req.Pool <= 0 || req.Pool&(req.Pool-1) != 0 {
		return answer, fmt.Errorf("%w: pool size %d is not a power of two", chunk.ErrInvalid, req.Pool)
	}
	wanted := make(map[chunk.CopysetID]bool)
	for _, id := range req.Copysets {
		wanted[id] = true
	}
	answer.Altered, answer.As = s.store.Altered(req.Since)
	began, from := time.Now(), req.From
	for _, v := range req.Volumes {
		if answer.Next != 0 || time.Since(began) > spaceTime || ctx.Err() != nil {
			break
		}
		whole := store.Whole{ID: v.ID, Turns: v.Turns, UpTo: v.UpTo, Relatives: v.Relatives}
		lives, next, err := s.store.Lives(whole, from, func(index uint32) bool {
			return wanted[v.Range.OrFirst(req.Pool).Locate(v.Root, index)]
		})
		if err != nil {
			return answer, err
		}
		answer.Lives, answer.Next, from = append(answer.Lives, lives.Encode()), next, 0
	}
	return answer, ctx.Err()
}
