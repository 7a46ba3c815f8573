package coordinator

import (
	"context"
	"errors"
	"fmt"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/lease"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// do executes a command, after a wait for its obstacles.
func (l *leader) do(ctx context.Context, command fsm.Command) (any, error) {
	ctx, done := l.within(ctx)
	defer done()

	command, keyed := l.splitKey(command)
	if err := l.checkAcceptedFor(command); err != nil {
		return nil, err
	}
	if fsm.NeedsIDs(command) {
		if err := l.checkIDsKnown(); err != nil {
			return nil, err
		}
	}

	if err := l.checkRoom(command); err != nil {
		return nil, err
	}

	value, err := l.onceVerified(ctx, func() (any, error) { return l.executeAfterObstacles(ctx, command, keyed) })
	return value, fsm.UnboundError(command, err)
}

// A keying adds a request's idempotency key, if it has one, to the command that decides the request.
type keying func(fsm.Command) fsm.Command

// splitKey separates a command from its idempotency key.
func (l *leader) splitKey(command fsm.Command) (fsm.Command, keying) {
	if _, hasKey := command.(fsm.Once); !hasKey {
		return command, func(c fsm.Command) fsm.Command { return c }
	}
	once := fsm.WithClock(command, l.chunkservers.clock).(fsm.Once)
	return once.Command, once.With
}

// execute executes a command at once. It cuts the writer before a snapshot of a volume that is being written,
// adds the metadata clock to commands that need it, places new pools, and rejects the removal of a
// running chunkserver. The commands of moves, losses and pools take no idempotency key.
func (l *leader) execute(ctx context.Context, command fsm.Command, keyed keying) (any, error) {
	command = fsm.WithClock(command, l.chunkservers.clock)

	switch c := command.(type) {
	case fsm.CreateSnapshot:
		return l.writers.withCut(ctx, at(c.Path), func(writer chunk.Token) fsm.Command { c.Writer = writer; return keyed(c) })
	case fsm.Clone:
		if c.TakesSnapshot() {
			return l.writers.withCut(ctx, at(c.Path), func(writer chunk.Token) fsm.Command { c.Writer = writer; return keyed(c) })
		}
	case fsm.SaveDraft:
		drafted := func(s *fsm.State) (fsm.Volume, error) { return s.DraftVolume(c.Draft) }
		return l.writers.withCut(ctx, drafted, func(writer chunk.Token) fsm.Command { c.Writer = writer; return keyed(c) })
	case fsm.CreateSnapshots:
		return l.writers.snapshotGroup(ctx, c, func(c fsm.CreateSnapshots) fsm.Command { return keyed(c) })
	case fsm.Recover:
		c.Undo = l.undoTime(c.Undo)
		return l.node.Apply(ctx, keyed(c))
	case fsm.RecoverGroup:
		c.Undo = l.undoTime(c.Undo)
		return l.node.Apply(ctx, keyed(c))
	case fsm.Pair:
		return l.gateways.pairWaiting(ctx, c, keyed)
	case fsm.Reserve:
		if c.With != uuid.Nil {
			return l.gateways.pair(ctx, c.User, c.With, keyed(c))
		}
		if err := l.gateways.vacateFor(ctx, c); err != nil {
			return nil, err
		}
		if err := l.chunkservers.checkHeaderForReserve(ctx, c); err != nil {
			return nil, err
		}
	case fsm.CreateStandby:
		return l.createStandby(ctx, c, keyed)
	case fsm.DeleteUser:
		return l.deleteUser(ctx, keyed(c))
	case fsm.SnapshotMove:
		return l.snapshotMove(ctx, c)
	case fsm.AdvanceMove:
		return l.advanceMove(ctx, c)
	case fsm.SwapMove:
		return nil, l.swapMove(ctx, c)
	case fsm.AdoptMove:
		return nil, l.adoptMove(ctx, c)
	case fsm.AcceptLoss:
		return l.reconciler.acceptLoss(ctx, c)
	case fsm.AcceptOlderBlocks:
		return nil, l.reconciler.acceptOlderBlocks(ctx, c)
	case fsm.DiscardLastCopies:
		return nil, l.reconciler.discardLastCopies(ctx, c)
	case fsm.AddPool:
		return nil, l.reconciler.addPool(ctx, c)
	case fsm.SetPool:
		return nil, l.reconciler.setPool(ctx, c)
	case fsm.RemoveChunkserver:
		if err := l.chunkservers.awaitGone(ctx, c.Chunkserver); err != nil {
			return nil, err
		}
	}
	return l.node.Apply(ctx, keyed(command))
}

// vacateFor ends the attachments of dead gateways that would make the state refuse a reservation. It leaves all
// refusals to the command, so that the command's first result is final, and its receipt can record it.
func (gs *gateways) vacateFor(ctx context.Context, c fsm.Reserve) error {
	check := func() (any, error) {
		return nil, gs.node.ReadLocal(func(s *fsm.State) error { return s.CheckReserve(c) })
	}
	if _, err := check(); !refused(err, fsm.Occupied) {
		return nil
	}

	waiting, leave := gs.waits.enter(ctx, obstacleQueue, &timebudget.WaitError{Detail: fmt.Sprintf(
		"the previous client of %s cannot be fenced yet, because its gateway or some drives are not up", c.Path)})
	defer leave()
	_, err := gs.freeing(waiting, wire.Open{Path: c.Path}, lease.Gateway{}, check)

	if err != nil && waiting.Err() != nil {
		return context.Cause(waiting)
	}
	if _, refusal := errors.AsType[*fsm.Error](err); refusal {
		return nil
	}
	return err
}

// undoTime returns how long a rollback can be undone: as requested, or else as this server is configured.
func (l *leader) undoTime(requested *uint64) *uint64 {
	if requested == nil && l.undo != nil {
		return new(uint64(l.undo.Microseconds()))
	}
	return requested
}
