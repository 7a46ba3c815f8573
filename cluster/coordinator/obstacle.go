package coordinator

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// A command can have two kinds of obstacles (see fsm.Obstacle). The cluster removes some by itself, such as deleted
// snapshots and the attachments of a dead gateway, although a failover delays that. The command waits for those as long
// as its request may, and is never refused for them. A client on a healthy gateway may keep its volume forever. The
// command waits for it only for timebudget.Disconnect, and the state then refuses the command.

// maxObstaclePoll is the longest time between two looks at an obstacle.
const maxObstaclePoll = 25 * time.Millisecond

// An obstruction is a command's obstacle at one moment.
type obstruction struct {
	fsm.Obstacle
	bound    fsm.Command    // the command, bound to its volume
	purge    chunk.VolumeID // the volume at Path, if the command waits for a cleanup and that volume has garbage
	attached bool           // a client is known to be attached
}

// executeAfterObstacles executes a command once it has no obstacle, or one that is known to last.
//
// An obstacle can also arise after the leader's check. For example, a gateway may still wait to attach the volume for a
// client that has given up. The state then leaves a keyed command undecided, and the command waits again.
func (l *leader) executeAfterObstacles(ctx context.Context, command fsm.Command, keyed keying) (any, error) {
	for {
		bound, lasts, err := l.awaitObstacles(ctx, command, keyed)
		if err != nil {
			return nil, err
		}
		if lasts {
			return l.execute(ctx, bound, keyed)
		}

		value, err := l.execute(ctx, bound, keyed.patiently)
		if !fsm.MustWait(err) {
			return value, err
		}
		command = bound
	}
}

// patiently is a keying that also sets [fsm.Once.Patient].
func (keyed keying) patiently(command fsm.Command) fsm.Command {
	once, hasKey := keyed(command).(fsm.Once)
	if !hasKey {
		return command
	}
	once.Patient = true
	return once
}

// awaitObstacles waits until a command has no obstacle, or one that is known to last. It returns the command to
// execute, and whether that still has an obstacle.
func (l *leader) awaitObstacles(ctx context.Context, command fsm.Command, keyed keying) (_ fsm.Command, lasts bool, _ error) {
	found, err := l.obstructionOf(command, keyed)
	if err != nil || !found.Exists() {
		return command, false, err
	}
	command = found.bound

	waiting, leave := l.waits.enter(ctx, obstacleQueue, errObstructed(found.Obstacle))
	defer leave()

	attachedSince := time.Now()
	delays := sleep.Backoff{Min: time.Millisecond, Max: maxObstaclePoll}
	for found.Exists() {
		if !found.attached {
			attachedSince = time.Now()
			for _, a := range found.Clients {
				l.gateways.hurry(a)
			}
		}
		left := timebudget.Disconnect - time.Since(attachedSince)
		if left <= 0 {
			return command, true, nil
		}

		if err := l.awaitChange(waiting, found, min(left, delays.Next())); err != nil {
			return nil, false, err
		}
		if found, err = l.obstructionOf(command, keyed); err != nil {
			return nil, false, err
		}
	}
	return command, false, nil
}

// awaitChange waits until an obstacle may have ended. If it needs a purge, it starts that purge and waits for its end,
// but at most for maxObstaclePoll. Otherwise it waits for pause.
func (l *leader) awaitChange(ctx context.Context, o obstruction, pause time.Duration) error {
	var purged <-chan struct{}
	if o.purge != 0 {
		purged = l.purges.hurry(o.purge)
	}
	if purged != nil {
		pause = maxObstaclePoll
	}

	select {
	case <-purged:
	case <-time.After(pause):
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}

// obstructionOf returns the present obstacle of a command. It fails if the command's key would make the state refuse
// the command, so that a late copy neither waits nor disturbs a client.
func (l *leader) obstructionOf(command fsm.Command, keyed keying) (found obstruction, err error) {
	err = l.node.Peek(func(s *fsm.State) error {
		if err := s.CheckKey(keyed(command)); err != nil {
			return err
		}

		found.bound, found.Obstacle = s.ObstacleTo(command)
		if found.Cleanup {
			found.purge = purgeDueAt(s, found.Path)
		}
		return nil
	})
	if err != nil || len(found.Clients) == 0 {
		return found, err
	}

	err = l.node.ReadLocal(func(s *fsm.State) error { // knownAttached takes locks, which Peek forbids
		found.attached = slices.ContainsFunc(found.Clients, func(a fsm.Attachment) bool { return l.knownAttached(s, a) })
		return nil
	})
	return found, err
}

// purgeDueAt returns the volume at path if the duty that starts purges would select it, and otherwise 0.
func purgeDueAt(s *fsm.State, path string) chunk.VolumeID {
	v, err := s.Volume(fsm.Root, path)
	if err != nil || s.Unaccepted() || !slices.Contains(s.Purges(v.ID, 1), v.ID) {
		return 0
	}
	return v.ID
}

// knownAttached reports whether the leader would have learned of it if the client of an attachment had disconnected.
func (l *leader) knownAttached(s *fsm.State, a fsm.Attachment) bool {
	if s.Ended(a) || !l.gateways.vouchesFor(a) {
		return false
	}
	if a.ReadOnly {
		return true
	}

	// A gateway releases a writer only after its last writes, and those wait for a drive that has just failed.
	v, err := s.VolumeByID(a.Volume)
	return err == nil && !l.chunkservers.failingOver(s.RangeOf(v))
}

// errObstructed returns the error of a request whose time ends while it waits for an obstacle.
func errObstructed(o fsm.Obstacle) error {
	if o.Cleanup {
		return &timebudget.WaitError{Detail: fmt.Sprintf("the cluster is still removing deleted snapshots or expired copies of %s", o.Path)}
	}
	return &timebudget.WaitError{Detail: fmt.Sprintf("the cluster cannot tell yet whether the client of %s has disconnected", o.Path)}
}
