package store

import (
	"context"
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Finding is a problem that a check or scrub found.
type Finding struct {
	Ref    chunk.Ref // volume 0 for the whole store
	Seq    chunk.Seq
	Block  int // -1 for the whole layer
	Reason string
}

func (f Finding) String() string {
	if f.Ref.Volume == 0 {
		return f.Reason
	}
	if f.Block < 0 {
		return fmt.Sprintf("%v: %s", chunk.LayerID{Ref: f.Ref, Seq: f.Seq}, f.Reason)
	}
	return fmt.Sprintf("block %d of %v: %s", f.Block, chunk.LayerID{Ref: f.Ref, Seq: f.Seq}, f.Reason)
}

// Check verifies every block on disk against its checksum, and the layer files against the
// metadata. It passes each problem to report, and returns an error only if the check itself fails.
// It may run concurrently with any other method.
func (s *Store) Check(ctx context.Context, report func(Finding)) error {
	if err := s.Checkpoint(ctx); err != nil {
		return err
	}
	e := s.use()
	defer e.release()
	return e.check(ctx, report, unpaced)
}

// unpaced is a pace function without a rate limit.
func unpaced(ctx context.Context, _ int) error { return ctx.Err() }
