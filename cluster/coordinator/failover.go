package coordinator

import (
	"context"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// A primary that hangs cannot reply that another one has taken over. A call to it would last for callTimeout, although
// the new primary could serve it. The API requests that wait for that call would then miss their deadline. So the leader
// ends such a call at the failover, and the caller repeats it.

var errFailedOver = fmt.Errorf("%w: a copyset has a new primary", wire.ErrUnavailable)

// A primaryCall is a call in flight to the primaries of some copysets.
type primaryCall struct {
	copysets []chunk.Copyset // their configurations when the call began
	cancel   context.CancelCauseFunc
}

// untilFailover returns the context for a call to the primaries of some copysets. It ends after callTimeout, or when
// one of the copysets has another primary. The caller must call end.
func (cs *chunkservers) untilFailover(ctx context.Context, copysets ...chunk.Copyset) (_ context.Context, end func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	ctx, stopTimer := context.WithTimeout(ctx, callTimeout)
	call := &primaryCall{copysets: copysets, cancel: cancel}

	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.calls[call] = struct{}{}
	cs.endIfFailedOver(call) // the caller may have read the copysets just before a failover

	return ctx, func() {
		stopTimer()
		cancel(nil)

		cs.mu.Lock()
		defer cs.mu.Unlock()
		delete(cs.calls, call)
	}
}

// endFailedOverCalls ends the calls to former primaries. mu must be held.
func (cs *chunkservers) endFailedOverCalls() {
	for call := range cs.calls {
		cs.endIfFailedOver(call)
	}
}

// endIfFailedOver ends a call if one of its copysets has another primary. mu must be held.
func (cs *chunkservers) endIfFailedOver(call *primaryCall) {
	current := cs.fleet.Copysets()
	hasFailedOver := func(old chunk.Copyset) bool {
		return int(old.ID) >= len(current) || current[old.ID].Primary != old.Primary
	}
	if slices.ContainsFunc(call.copysets, hasFailedOver) {
		call.cancel(errFailedOver)
	}
}
