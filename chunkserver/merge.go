package chunkserver

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/chunkserver/store"
)

// mergePeriod is the interval between checks for chunks that purges have left with too many
// layers.
const mergePeriod = time.Second

// maxMergeRetries bounds the chunks queued for another merge attempt. The next purge finds the
// others again.
const maxMergeRetries = 1000

// movesPerBatch is the number of moves ordered before client operations can interleave. A batch
// has at most 4 MiB.
const movesPerBatch = 16

// mergeLayers merges layers that no view distinguishes any more, until the server stops. The
// store plans the moves (package layer, merge.go). They are replicated as ordinary writes and a
// purge, so the other replicas may run any version.
func (s *Server) mergeLayers() {
	var retries []chunk.Entry
	for sleep.For(s.ctx, mergePeriod) == nil {
		purges := append(s.store.Scattered(), retries...)
		retries = nil
		seen := make(map[chunk.Ref]bool)
		for _, purge := range purges {
			c := s.known(purge.Copyset)
			if c == nil || seen[purge.Op.Ref] || s.ctx.Err() != nil {
				continue
			}
			seen[purge.Op.Ref] = true // a new purge supersedes the retry of an older one
			switch err := c.merge(s.ctx, &purge.Op); {
			case outdated(err) && len(retries) < maxMergeRetries:
				retries = append(retries, purge)
			case err != nil:
				s.log.Debug("layer merge postponed until the next purge", "chunk", purge.Op.Ref, "err", err)
			}
		}
	}
}

// outdated reports whether a merge failed because its chunk or copyset was changing.
func outdated(err error) bool {
	return errors.Is(err, chunk.ErrNotReady) || errors.Is(err, chunk.ErrStaleEpoch)
}

// A mergePlan lists the moves that merge the layers of one chunk. No lock is held while it is
// executed, and a move from an outdated plan could hide newer data or recreate purged layers.
// So a move is ordered only if two conditions hold, both checked under copyset.mu:
//
//   - No other operation on the layers below purge.UpTo has been ordered since planning began.
//   - The epoch is unchanged. A resync or a drop of this replica requires a new epoch.
type mergePlan struct {
	purge   *chunk.Op
	epoch   chunk.Epoch
	moves   []store.Move
	changed bool // the first condition is violated; guarded by copyset.mu
}

// journaled invalidates the plan if any of the entries may change its layers.
func (m *mergePlan) journaled(entries []chunk.Entry) {
	if m == nil {
		return
	}
	for i := range entries {
		op := &entries[i].Op
		later := (op.Kind == chunk.OpWrite || op.Kind == chunk.OpZero) && op.Token.Seq >= m.purge.UpTo
		if op.Ref == m.purge.Ref && !later && !isMove(op) {
			m.changed = true
		}
	}
}

// isMove reports whether a merge issued op. Client writes always carry an attachment.
func isMove(op *chunk.Op) bool {
	return (op.Kind == chunk.OpWrite || op.Kind == chunk.OpZero) && op.Token.Attachment == 0
}

// merge moves blocks of a chunk to younger layers and repeats the purge. It does nothing unless
// this is the primary. Calls must not overlap.
func (c *copyset) merge(ctx context.Context, purge *chunk.Op) error {
	defer c.endMerge()
	plan, err := c.planMerge(ctx, purge)
	if err != nil || len(plan.moves) == 0 {
		return err
	}
	return c.executeMerge(ctx, plan)
}

// planMerge plans a merge, and tracks conflicting operations until endMerge.
func (c *copyset) planMerge(ctx context.Context, purge *chunk.Op) (plan *mergePlan, err error) {
	c.mu.Lock()
	plan = &mergePlan{purge: purge, epoch: c.core.Serving()}
	c.merging = plan
	c.mu.Unlock()
	if plan.epoch == 0 {
		return plan, nil
	}
	// Operations that were ordered before tracking began must be visible in the store.
	if err := c.awaitVisible(ctx, plan.epoch); err != nil {
		return nil, err
	}
	plan.moves, err = c.server.store.Moves(purge)
	return plan, err
}

func (c *copyset) endMerge() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.merging = nil
}

// executeMerge orders the moves of a plan, and then the purge that frees their sources.
func (c *copyset) executeMerge(ctx context.Context, plan *mergePlan) error {
	for batch := range slices.Chunk(plan.moves, movesPerBatch) {
		var ops []chunk.Op
		for _, m := range batch {
			err := c.server.withRepair(ctx, func() error {
				moved, err := c.server.store.Moved(plan.purge.Ref, m)
				if err == nil {
					ops = append(ops, moved...)
				}
				return err
			})
			if err != nil {
				return err
			}
		}
		if err := c.orderPlanned(ctx, plan, ops); err != nil {
			return err
		}
	}
	return c.orderPlanned(ctx, plan, []chunk.Op{*plan.purge})
}

// orderPlanned orders ops if their plan is still valid, and waits until they are committed.
func (c *copyset) orderPlanned(ctx context.Context, plan *mergePlan, ops []chunk.Op) error {
	if err := c.server.pace.wait(ctx, growths(ops)); err != nil {
		return err
	}
	return c.order(ctx, ops, func(t replica.Ticket, op chunk.Op) (replica.Event, error) {
		if plan.changed {
			return nil, chunk.ErrNotReady
		}
		return replica.Submit{Ticket: t, Epoch: plan.epoch, Op: op, Own: true}, nil
	})
}
