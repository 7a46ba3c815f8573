package cluster

import (
	"context"
	"time"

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
// The state has the commands of earlier terms once a barrier has succeeded in this one. It has those of
// this term unless one is in flight. That includes a command whose caller has stopped waiting, and now
// reads to learn its outcome.
func (n *Node) confirm(ctx context.Context) bool {
	n.awaitLastChange(ctx)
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
		return completed{}
	})
	return err == nil && n.raft.CurrentTerm() == term
}

// awaitLastChange waits briefly for the newest change to complete. The health checks of an idle cluster
// often coincide with the tick of its clock, and each of their reads would otherwise need a barrier.
func (n *Node) awaitLastChange(ctx context.Context) {
	done := n.lastChange.Load()
	if done == nil {
		return
	}
	select {
	case <-*done:
	case <-ctx.Done():
	case <-time.After(n.config.Timeout / 4):
	}
}

// completed is a future whose outcome is known.
type completed struct{ err error }

func (c completed) Error() error { return c.err }

// submitChange is submit for a request that may change the state or the membership.
func (n *Node) submitChange(ctx context.Context, request func() raft.Future) (raft.Future, error) {
	return n.submit(ctx, func() raft.Future {
		done := make(chan struct{})
		n.lastChange.Store(&done)
		defer close(done)
		n.changes.Add(1)
		defer n.changes.Add(-1)
		future := request()
		_ = n.guards.Wait(future) // submit reports the error
		return future
	})
}
