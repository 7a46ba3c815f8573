package volume

import (
	"context"
	"errors"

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
	return e.volume.newRequest(wire.KindBarrier, e.index, e.op.Off, e.op.Len, nil)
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
