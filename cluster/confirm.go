package cluster

import (
	"context"

	"github.com/hashicorp/raft"
)

// A linearizable read needs two facts: the state has every acknowledged command, and no other leader
// had been elected when the read began. A barrier proves both, but it is a log entry, for which every
// member flushes its disk. The leader checks the cluster's health every few seconds, so the disks would
// never rest. This file proves the same facts with heartbeats, like Raft's ReadIndex.
//
// A member answers a heartbeat outside Raft's main loop, and accepts it unless its own term is later
// (see raftguard). That is enough for the proof:
//
//  1. A leader of a later term that was elected before the read began had the votes of a majority by then.
//  2. Each of those voters had raised its term before it voted, first on its disk and then in memory.
//     A term never falls, and a member that restarts loads its term before it accepts a connection.
//  3. So none of them accepts a heartbeat that was sent after the read began, and no majority does.
//
// The proof does not use the stored vote. A member that crashes between the two writes of a vote has not
// granted it, and restarts with the raised term anyway.

// confirm reports whether it could prove, without a log entry, that the state is current.
//
// The state has the commands of earlier terms once a barrier has succeeded in this one. It has the acknowledged
// commands of this term. A caller may also have stopped waiting for a command, and now read to learn its outcome.
// So confirm waits for the commands that are pending when it begins.
func (n *Node) confirm(ctx context.Context) bool {
	awaitCommands := n.pending.current()
	term := n.raft.CurrentTerm()
	members := n.raft.GetConfiguration().Configuration().Servers // committed, unless the next line finds their change in flight
	if n.changes.Load() > 0 || n.settledTerm.Load() != term || n.raft.State() != raft.Leader {
		return false
	}

	_, err := n.submit(ctx, func() raft.Future {
		ctx, cancel := context.WithTimeout(ctx, n.config.Timeout/4)
		defer cancel()
		if !n.guards.Confirm(ctx, term, members) {
			return completed{ctx.Err()}
		}
		return completed{awaitCommands(ctx)}
	})

	// A leader that steps down fails its pending commands, but the next leader may still commit them.
	stillLeads := n.raft.State() == raft.Leader && n.raft.CurrentTerm() == term
	return err == nil && stillLeads
}

// completed is a future whose outcome is known.
type completed struct{ err error }

func (c completed) Error() error { return c.err }

// submitCommand is submit for a request that may change the state.
func (n *Node) submitCommand(ctx context.Context, request func() raft.Future) (raft.Future, error) {
	return n.submit(ctx, func() raft.Future {
		complete := n.pending.add()
		defer complete()
		future := request()
		_ = n.guards.Wait(future) // submit reports the error
		return future
	})
}

// submitChange is submit for a request that may change the membership.
func (n *Node) submitChange(ctx context.Context, request func() raft.Future) (raft.Future, error) {
	return n.submit(ctx, func() raft.Future {
		n.changes.Add(1)
		defer n.changes.Add(-1)
		future := request()
		_ = n.guards.Wait(future) // submit reports the error
		return future
	})
}
