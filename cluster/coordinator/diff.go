package coordinator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Diff returns the blocks of chunks [from, until) in which view differs from base, or in which it
// has data if base is nil. Both views must belong to root. The result reflects all writes before
// the call, and may cover only a prefix of the range. Diff retries unavailable copysets until ctx
// is canceled. The result is valid only if both views still exist when it returns.
func (c *Coordinator) Diff(ctx context.Context, root chunk.VolumeID, view, base *chunk.View, from, until uint32) (chunk.Diff, error) {
	l, err := c.current()
	if err != nil {
		return chunk.Diff{}, err
	}
	ctx, done := l.within(ctx)
	defer done()
	var r chunk.CopysetRange
	err = l.node.ReadLocal(func(state *fsm.State) error {
		v, err := state.VolumeByID(view.Volume())
		r = v.Range
		return err
	})
	if err != nil {
		return chunk.Diff{}, err
	}
	return l.chunkservers.diff(ctx, r, wire.Diff{Root: root, View: view, Base: base, From: from, Until: until})
}

// diff is [Coordinator.Diff] for volumes in the range r.
func (cs *chunkservers) diff(ctx context.Context, r chunk.CopysetRange, question wire.Diff) (chunk.Diff, error) {
	for {
		copysets := r.OrFirst(cs.firstRange())
		found, err := cs.tryDiff(ctx, copysets, question)
		if err == nil || !retryable(err) {
			return found, err
		}
		if sleep.For(ctx, 50*time.Millisecond) != nil {
			return found, fmt.Errorf("compare two views of volume %d: %w", question.View.Volume(), errors.Join(context.Cause(ctx), err))
		}
	}
}

func (cs *chunkservers) tryDiff(ctx context.Context, r chunk.CopysetRange, question wire.Diff) (chunk.Diff, error) {
	cs.mu.Lock()
	copysets := r.Of(cs.fleet.Copysets())
	cs.mu.Unlock()
	if len(copysets) == 0 {
		return chunk.Diff{}, fmt.Errorf("%w: the copysets are not known yet", wire.ErrUnavailable)
	}

	ctx, end := cs.untilFailover(ctx, copysets...)
	defer end()
	return question.Ask(ctx, copysets, func(_ context.Context, id chunk.ChunkserverID) (*wire.Conn, error) {
		cs.mu.Lock()
		defer cs.mu.Unlock()
		if s := cs.chunkserver(id); s != nil {
			return s.conn, nil
		}
		return nil, fmt.Errorf("%w: chunkserver %d is disconnected", wire.ErrUnavailable, id)
	})
}
