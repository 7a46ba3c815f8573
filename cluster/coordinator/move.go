package coordinator

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/lease"
	"github.com/localsnap/localsnap/fsm"
)

// The leader slows and pauses the writer of a moving volume (see fsm/move.go). Both are soft state, which
// expires by itself and ends with the term. Safety does not depend on them, because fsm.SwapMove fails if
// the volume has changed.

const (
	// maxPause is how long the leader withholds a volume from its writer. With the time to attach again, the
	// writer waits less than 5 s.
	maxPause = 4500 * time.Millisecond
	// throttleLease is how long a throttle outlasts the mover's last request for it.
	throttleLease = 5 * time.Second
	// releaseTime is how long a gateway gets to release an export that the mover has closed.
	releaseTime = 500 * time.Millisecond
)

// A moveThrottle limits the writer of a moving volume.
type moveThrottle struct {
	bandwidth uint64 // bytes per second
	until     time.Time
}

// snapshotMove starts a round.
func (l *leader) snapshotMove(ctx context.Context, c fsm.SnapshotMove) (any, error) {
	source := func(state *fsm.State) (fsm.Volume, error) { return state.MoveSource(c.MoveRun) }
	return l.writers.withCut(ctx, source, func(writer chunk.Token) fsm.Command {
		c.Writer = writer
		return c
	})
}

// awaitMove calls ready after each release of an attachment, until it returns true or patience has
// passed. It returns the source of the move, and the last result of ready.
func (l *leader) awaitMove(ctx context.Context, run fsm.MoveRun, patience time.Duration, ready func(*fsm.State, fsm.Volume) bool) (v fsm.Volume, ok bool, err error) {
	timeout := time.After(patience)
	for {
		changed := l.gateways.nextChange()
		err = l.node.ReadLocal(func(state *fsm.State) (err error) {
			v, err = state.MoveSource(run)
			ok = err == nil && ready(state, v)
			return err
		})
		if err != nil || ok {
			return v, ok, err
		}
		select {
		case <-changed:
		case <-timeout:
			return v, false, nil
		case <-ctx.Done():
			return v, false, context.Cause(ctx)
		}
	}
}

// advanceMove starts the next step once the target is closed. If its gateway does not release it, the
// leader starts to fence it, and the mover retries.
func (l *leader) advanceMove(ctx context.Context, c fsm.AdvanceMove) (any, error) {
	v, closed, err := l.awaitMove(ctx, c.MoveRun, releaseTime, func(state *fsm.State, _ fsm.Volume) bool { return len(state.Holders(c.Target)) == 0 })
	if err != nil {
		return nil, err
	}
	if closed {
		if value, err := l.node.Apply(ctx, c); !refused(err, fsm.Occupied) {
			return value, err
		}
	}
	_, err = l.node.Apply(ctx, fsm.Unreserve{User: fsm.Root, UUID: v.Move.Step.Reservation})
	return nil, cmp.Or(err, cluster.ErrBusy)
}

// awaitReaders returns the source of a move, and the error of fsm.State.CheckPause once the mover's own
// reader has had time to close.
func (l *leader) awaitReaders(ctx context.Context, run fsm.MoveRun) (fsm.Volume, error) {
	var obstacle error
	v, _, err := l.awaitMove(ctx, run, releaseTime, func(state *fsm.State, v fsm.Volume) bool {
		obstacle = state.CheckPause(v)
		return obstacle == nil
	})
	return v, cmp.Or(err, obstacle)
}

// swapMove swaps the volumes. If that fails, the writer resumes on the source.
func (l *leader) swapMove(ctx context.Context, c fsm.SwapMove) error {
	v, _ := l.awaitReaders(ctx, c.MoveRun) // the command repeats the checks
	c.Pause = uint64(l.gateways.pausedFor(v.FirstID()).Microseconds())
	if _, err := l.node.Apply(ctx, c); err != nil {
		l.gateways.unpause(v.FirstID())
		return err
	}
	if err := l.finishMove(ctx, c.Target); err != nil { // a job retries it, also if the mover does not
		return fmt.Errorf("%w: %w", cluster.ErrUnknown, err)
	}
	return nil
}

// PauseMove makes the writer of a moving volume yield, and then withholds the volume until the swap, or for
// less than five seconds. It fails with fsm.Occupied if the swap would, and with fsm.Stale if the writer does not
// yield in that time. With dryRun it only makes its checks.
func (c *Coordinator) PauseMove(ctx context.Context, run fsm.MoveRun, dryRun bool) error {
	l, err := c.current()
	if err != nil {
		return err
	}
	ctx, done := l.within(ctx)
	defer done()
	v, err := l.awaitReaders(ctx, run)
	if err != nil || dryRun {
		return err
	}
	ctx, cancel := context.WithDeadlineCause(ctx, l.gateways.pause(v.FirstID()),
		&fsm.Error{Kind: fsm.Stale, Detail: fmt.Sprintf("the writer of %s has not completed its requests within %v", v.Path, maxPause)})
	defer cancel()
	if err := l.drain(ctx, run); err != nil {
		l.gateways.unpause(v.FirstID())
		return err
	}
	return nil
}

// drain asks the writer of a paused volume to yield until it has.
func (l *leader) drain(ctx context.Context, run fsm.MoveRun) error {
	for patience := time.Duration(0); ; patience = claimPause {
		var writer fsm.Attachment
		_, vacant, err := l.awaitMove(ctx, run, patience, func(state *fsm.State, v fsm.Volume) bool {
			writer, _ = state.Writer(v.ID)
			return writer.ID == 0
		})
		if err != nil || vacant {
			return err
		}
		if writer.Reservation != uuid.Nil {
			l.gateways.askToYield(ctx, new(lease.Claim), writer, true)
		}
	}
}

// pause delays the attachments of a volume's head, and returns until when. It does not extend a pause.
func (gs *gateways) pause(first chunk.VolumeID) time.Time {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	maps.DeleteFunc(gs.paused, func(_ chunk.VolumeID, until time.Time) bool { return time.Now().After(until) })
	if _, paused := gs.paused[first]; !paused {
		gs.paused[first] = time.Now().Add(maxPause)
	}
	return gs.paused[first]
}

// pausedFor returns the time since a volume was paused, or 0 if it is not.
func (gs *gateways) pausedFor(first chunk.VolumeID) time.Duration {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	until, paused := gs.paused[first]
	if !paused {
		return 0
	}
	return maxPause - time.Until(until)
}

func (gs *gateways) unpause(first chunk.VolumeID) {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	delete(gs.paused, first)
	gs.wakeClaimsLocked()
}

// errWasPaused makes a gateway repeat its request.
var errWasPaused = fmt.Errorf("%w: a move had paused the volume", wire.ErrUnavailable)

// awaitUnpaused returns nil unless req opens the head of a paused volume. It then waits for the end of the
// pause, and returns errWasPaused. The request must not proceed, because its disk may have been closed and
// opened again meanwhile. It would then fence the attachment of its successor.
func (gs *gateways) awaitUnpaused(ctx context.Context, req wire.Open) error {
	var wanted wire.Volume
	err := gs.node.ReadLocal(func(state *fsm.State) (err error) {
		wanted, err = find(state, req)
		return err
	})
	if err != nil || wanted.UUID != "" {
		return nil // the attachment reports the error
	}
	end := func() time.Time {
		gs.mu.Lock()
		defer gs.mu.Unlock()
		return gs.paused[wanted.FirstID()]
	}
	until := end()
	if !time.Now().Before(until) {
		return nil
	}
	ctx, cancel := context.WithDeadline(ctx, until)
	defer cancel()
	for ctx.Err() == nil {
		changed := gs.nextChange()
		if !end().Equal(until) {
			break
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return errWasPaused
}

// ThrottleMove limits the current writer of a moving volume to a number of bytes per second, for a few seconds.
// A bandwidth of 0 ends the limit.
func (c *Coordinator) ThrottleMove(run fsm.MoveRun, bandwidth uint64) error {
	l, err := c.current()
	if err != nil {
		return err
	}
	return l.node.ReadLocal(func(state *fsm.State) error {
		v, err := state.MoveSource(run)
		if err != nil {
			return err
		}
		if writer, ok := state.Writer(v.ID); ok {
			l.gateways.mu.Lock()
			defer l.gateways.mu.Unlock()
			l.gateways.slowed[writer.ID] = moveThrottle{bandwidth, time.Now().Add(throttleLease)}
		}
		return nil
	})
}

// throttles returns the value of wire.Renewed.Throttles. mu must be held.
func (gs *gateways) throttles() map[uint64]uint64 {
	maps.DeleteFunc(gs.slowed, func(_ uint64, t moveThrottle) bool { return t.bandwidth == 0 || time.Now().After(t.until) })
	bandwidths := make(map[uint64]uint64, len(gs.slowed))
	for attachment, t := range gs.slowed {
		bandwidths[attachment] = t.bandwidth
	}
	return bandwidths
}
