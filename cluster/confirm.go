package cluster

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// A linearizable read needs two facts: the state has every acknowledged command, and no other leader
// had been elected when the read began. A barrier proves both, but it is a log entry, for which every
// member flushes its disk. The leader checks the cluster's health every few seconds, so the disks would
// never rest. This file proves the same facts with heartbeats, like Raft's ReadIndex.
//
// Raft's VerifyLeader does not suffice, because it counts nonvoters, and replies to heartbeats that
// were sent before the call. It only serves to trigger heartbeats, and ackTransport counts the replies.

// ackTransport numbers the AppendEntries requests, and records the last one that each member accepted.
type ackTransport struct {
	*raft.NetworkTransport
	sent atomic.Uint64 // number of the last request

	mu    sync.Mutex
	acks  map[raft.ServerID]ack
	acked chan struct{} // closed, and replaced, when acks changes
}

func newAckTransport(t *raft.NetworkTransport) *ackTransport {
	return &ackTransport{NetworkTransport: t, acks: make(map[raft.ServerID]ack), acked: make(chan struct{})}
}

// An ack records that a member was still in a term when it received a request.
type ack struct{ term, request uint64 }

// AppendEntries implements raft.Transport.
func (t *ackTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	request := t.sent.Add(1)
	if err := t.NetworkTransport.AppendEntries(id, to, req, resp); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if resp.Success && resp.Term == req.Term && request > t.acks[id].request {
		t.acks[id] = ack{req.Term, request}
		close(t.acked)
		t.acked = make(chan struct{})
	}
	return nil
}

// nextAck returns a channel that is closed when a member accepts a request.
func (t *ackTransport) nextAck() <-chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.acked
}

// hasQuorum reports whether the leader, and the voters that accepted a later request than after in its
// term, are a majority.
func (t *ackTransport) hasQuorum(members []raftMember, leader raft.ServerID, term, after uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	voters, agreed := 0, 0
	for _, m := range members {
		if !m.votes() {
			continue
		}
		voters++
		if last := t.acks[m.ID]; m.ID == leader || last.term == term && last.request > after {
			agreed++
		}
	}
	return agreed >= majority(voters)
}

// confirm reports whether it could prove, without a log entry, that the state is current.
//
// The state has the commands of earlier terms once a barrier has succeeded in this one. It has those of
// this term unless one is in flight. That includes a command whose caller has stopped waiting, and now
// reads to learn its outcome.
func (n *Node) confirm(ctx context.Context) bool {
	n.awaitLastChange(ctx)
	after, term := n.transport.sent.Load(), n.raft.CurrentTerm()
	members := n.raftMembers() // committed, unless the next line finds their change in flight
	if n.changes.Load() > 0 || n.settledTerm.Load() != term || n.raft.State() != raft.Leader {
		return false
	}
	_, err := n.submit(ctx, func() raft.Future {
		n.raft.VerifyLeader() // its future may never complete during a shutdown
		timeout := time.After(n.config.Timeout / 4)
		for {
			acked := n.transport.nextAck()
			if n.transport.hasQuorum(members, raft.ServerID(n.self.ID), term, after) {
				return completed{}
			}
			select {
			case <-acked:
			case <-timeout:
				return completed{context.DeadlineExceeded}
			}
		}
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
		_ = future.Error() // blocks; submit reports the error
		return future
	})
}
