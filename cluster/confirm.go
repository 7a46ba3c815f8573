package cluster

import "context"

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
// commands of this term. confirm also waits for those that their callers have abandoned (pending.go).
func (n *Node) confirm(ctx context.Context) bool {
	abandoned := n.pending.abandoned()
	term := n.raft.CurrentTerm()
	members := n.raft.GetConfiguration().Configuration().Servers // committed, unless the next line finds their change in flight
	if n.changes.Load() > 0 || n.settledTerm.Load() != term || !n.guards.Leads() {
		return false
	}

	if n.acquire(ctx) != nil {
		return false
	}
	defer func() { <-n.slots }()

	ctx, cancel := context.WithTimeout(ctx, n.config.Timeout/4)
	defer cancel()
	confirmed := n.guards.Confirm(ctx, term, members) && awaitCommands(ctx, abandoned)

	// A leader that steps down fails its pending commands, but the next leader may still commit them.
	stillLeads := n.guards.Leads() && n.raft.CurrentTerm() == term
	return confirmed && stillLeads
}

// trackChange is the tracker of membership changes.
func (n *Node) trackChange(context.Context) (complete func()) {
	n.changes.Add(1)
	return func() { n.changes.Add(-1) }
}
