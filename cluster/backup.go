package cluster

import (
	"context"
	"fmt"
	"io"

	"github.com/localsnap/localsnap/fsm"
)

// A copyRoom is a member's memory for a second copy of its state. A backup needs one, and so does the verification
// of a Raft snapshot. They take turns, so that a member never holds three copies.
type copyRoom chan struct{}

func newCopyRoom() copyRoom { return make(copyRoom, 1) }

// use calls fn once the room is free, unless ctx ends first.
func (room copyRoom) use(ctx context.Context, fn func() error) error {
	select {
	case room <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}

	defer func() { <-room }()
	return fn()
}

// verify checks the content of a Raft snapshot. It waits only for the backups that were first, and those
// wait for nothing.
func (room copyRoom) verify(state io.Reader) error {
	return room.use(context.Background(), func() error { return fsm.Verify(state) })
}

// Backup writes a copy of the state that includes every command acknowledged before the call, but
// no idempotency keys. It ends with ctx or with this leader's term. Its other errors are those of Read.
//
// Other backups and Raft snapshots wait meanwhile, so w must not wait for a client.
func (n *Node) Backup(ctx context.Context, w io.Writer) error {
	if err := n.barrier(ctx); err != nil {
		return fmt.Errorf("back up: %w", err)
	}

	n.mu.Lock()
	t := n.term
	n.mu.Unlock()
	if t == nil {
		return fmt.Errorf("back up: %w", ErrNotLeader)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(t, cancel)()

	err := n.room.use(ctx, func() error { return n.state.CompactBackupContext(ctx, w) })
	if err != nil && t.Err() != nil {
		return fmt.Errorf("back up: %w", context.Cause(t))
	}
	return n.stateError(err)
}
