package volume

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A write is in doubt if one of its attempts may still take effect, for example because the connection broke before
// the reply arrived. Such a write keeps its blocks locked, and snapshots wait for it.
//
// A retry that succeeds ends the doubt. A refused retry does not, because the primary refuses it without waiting for
// the earlier attempt. The gateway then sends a barrier, which changes nothing and needs no space. The primary
// receives the barrier after all earlier attempts (see package wire), and accepts it once none of them is pending.

// leavesDoubt reports whether a write may take effect although its attempt has failed with err.
func leavesDoubt(err error) bool {
	return errors.Is(err, wire.ErrUnavailable) || errors.Is(err, chunk.ErrStaleEpoch) || errors.Is(err, chunk.ErrStopped)
}

// barrier returns the request that ends the doubt about a write.
func (e *chunkRequest) barrier() chunkRequest {
	b := e.volume.newRequest(wire.KindBarrier, e.index, e.op.Off, e.op.Len, nil)
	b.doubted = e.doubted
	return b
}

// settle makes one attempt to end the doubt about a write, and reports whether it has ended.
func (e *chunkRequest) settle(ctx context.Context) bool {
	b := e.barrier()
	_, err := b.try(ctx)
	e.unknown = err != nil
	return !e.unknown
}

// resolve waits until a write that has failed while in doubt can no longer take effect. It does not repeat the
// write, because the caller has already received the error.
func (v *Volume) resolve(barrier *chunkRequest) {
	_, err := barrier.run(v.ctx)
	if v.ctx.Err() != nil {
		err = errClosed
	}
	if err != nil {
		v.attachment.end(err) // before a cut counts the change as complete
	}
}

// emulateBarrier replaces a barrier on a chunkserver that is too old for it. It uses a query of the blocks' extents,
// to which the primary replies only after it has committed the writes that it has ordered.
func (e *chunkRequest) emulateBarrier(ctx context.Context, conn *wire.Conn) error {
	config, err := e.configuration(ctx, conn)
	if err != nil {
		return err
	}
	sameEpoch := e.epoch == e.doubted
	syncing := slices.ContainsFunc(config.Members, func(m chunk.Member) bool { return m.State == chunk.Syncing })
	switch {
	case config.HasCurrent():
		return fmt.Errorf("%w: an absent member of copyset %d may have the write", chunk.ErrNotReady, e.copyset)
	case sameEpoch && syncing: // the query does not wait for deferred writes, but the end of the epoch drops them
		return fmt.Errorf("%w: a resync in copyset %d may have deferred the write", chunk.ErrNotReady, e.copyset)
	}
	_, err = conn.Try(ctx, e.nextTimeout(), wire.KindExtents, e.head, nil)
	if !sameEpoch && errors.Is(err, chunk.ErrDamaged) {
		return nil // only a primary that serves reports damage, and it has committed all that remains of earlier epochs
	}
	return err
}

// configuration returns the copyset's configuration in the epoch of the current attempt. The map lacks the members of
// most copysets, so it sends a request for epoch 0. The primary's rejection carries the configuration.
func (e *chunkRequest) configuration(ctx context.Context, conn *wire.Conn) (chunk.Copyset, error) {
	stale := wire.Read{Copyset: e.copyset, Index: e.index, Off: e.off, Len: e.n, View: e.now.View}
	_, err := conn.Try(ctx, e.nextTimeout(), wire.KindExtents, stale.Append(nil), nil)
	if config, ok := wire.SuccessorOf(err); ok && config.Epoch == e.epoch {
		return config, nil
	}
	return chunk.Copyset{}, errors.Join(chunk.ErrNotReady, err)
}
