package coordinator

import (
	"context"

	"github.com/localsnap/localsnap/fsm"
)

// createStandby refuses a volume for a user that is being deleted before it proposes the command, for as long as the
// entry would stop a server of version 0.14.0. Later the command refuses it, so that a receipt can record the refusal.
func (l *leader) createStandby(ctx context.Context, c fsm.CreateStandby, keyed keying) (any, error) {
	var hasOlder bool
	if err := l.node.Peek(func(s *fsm.State) error { hasOlder = s.MayHaveOlderServers(); return nil }); err != nil {
		return nil, err
	}
	if !hasOlder {
		return l.node.Apply(ctx, keyed(c))
	}

	// No deletion may come between the check and the entry. Read waits for one whose caller has given up.
	if err := l.userDeletions.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer l.userDeletions.Release(1)

	if err := l.node.Read(ctx, func(s *fsm.State) error { return s.CheckStandbyOwner(c) }); err != nil {
		return nil, err
	}
	return l.node.Apply(ctx, keyed(c))
}

// deleteUser takes turns with createStandby.
func (l *leader) deleteUser(ctx context.Context, c fsm.Command) (any, error) {
	if err := l.userDeletions.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer l.userDeletions.Release(1)

	// An abandoned CreateStandby may still be on its way to the log, and must get there first.
	if err := l.node.Read(ctx, func(*fsm.State) error { return nil }); err != nil {
		return nil, err
	}
	return l.node.Apply(ctx, c)
}
