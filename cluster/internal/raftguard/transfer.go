package raftguard

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

// The library asks its replication goroutine to send the missing entries to the target of a transfer, through a channel
// with room for one request. That goroutine sleeps for up to ten seconds after failures. A second transfer
// then blocks on the channel, and does so forever if the leader steps down before the goroutine wakes. The
// member rejects all requests from then on, whenever it is the leader.

var (
	// ErrSilent means that no target of a transfer has replied.
	ErrSilent = errors.New("no target replies")
	// ErrBehind means that the targets of a transfer that have replied lack log entries.
	ErrBehind = errors.New("no target has caught up")
	// ErrStuck is the failure of a member that must be restarted to end a transfer.
	ErrStuck = errors.New("a transfer of the leadership does not end, and the server rejects all requests until it restarts")

	errNotFollowed = errors.New("the sender is not this member's leader")
)

const (
	// catchUpTimeouts times Config.Timeout is how long a transfer waits for a target.
	catchUpTimeouts = 2
	// stuckTimeouts times Config.Timeout is the time after which a transfer counts as stuck. A slow one takes
	// an election timeout for the entries, and five times Config.Timeout each to connect and to send TimeoutNow.
	stuckTimeouts = 15
)

// Transfer hands the leadership to the first of the targets that replies and has the whole log. It waits
// for an earlier transfer to end. Its errors are ErrSilent, ErrBehind, the cause of ctx, the disk's and the library's.
// Once the library has begun the transfer, ctx no longer cancels it.
//
// The leader writes synchronously during a transfer. The library allows the target one election timeout to
// acknowledge the whole log, and a slow disk of the leader would withhold that acknowledgment for longer.
func (g *Guards) Transfer(ctx context.Context, targets []raft.Server) error {
	select {
	case g.transferring <- struct{}{}:
		defer func() { <-g.transferring }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if err := g.store.pending.await(ctx, g.Raft.LastIndex()); err != nil {
		return err
	}

	target, err := g.awaitTarget(ctx, targets)
	if err != nil {
		return err
	}
	return g.Wait(g.Raft.LeadershipTransferToServer(target.ID, target.Address))
}

// awaitTarget returns the first of the targets that replies and has the entries that the log has now. It must show that
// in reply to a new request of the replication goroutine, because that goroutine may sleep although heartbeats arrive.
func (g *Guards) awaitTarget(ctx context.Context, targets []raft.Server) (target raft.Server, err error) {
	term, last := g.Raft.CurrentTerm(), g.Raft.LastIndex()
	if g.Raft.State() != raft.Leader {
		return target, raft.ErrNotLeader
	}
	waiting, cancel := context.WithTimeout(ctx, catchUpTimeouts*g.timeout+g.idlePause)
	defer cancel()
	reason := ErrSilent
	found := g.awaitReplies(waiting, term, targets, func(stored map[raft.ServerID]uint64) bool {
		for _, target = range targets {
			index, replied := stored[target.ID]
			if replied && index >= last {
				return true
			}
			if replied {
				reason = ErrBehind
			}
		}
		return false
	})
	switch {
	case g.Raft.CurrentTerm() != term, g.Raft.State() != raft.Leader:
		return target, raft.ErrNotLeader
	case found:
		return target, nil
	case ctx.Err() != nil:
		return target, context.Cause(ctx)
	}
	return target, reason
}

// watchTransfer fails the member with ErrStuck if the library, which has just rejected a request because of
// a transfer, keeps doing so. Transfer makes that rare, but a target can fall behind after it was checked.
func (g *Guards) watchTransfer() {
	last := g.Raft.LastIndex()
	for range stuckTimeouts { // counts steps, so that a pause of the process costs only one
		if !g.sleep(g.timeout) || g.Raft.LastIndex() != last {
			return
		}
		if g.Wait(g.Raft.Barrier(0)) != raft.ErrLeadershipTransferInProgress {
			return
		}
	}
	g.store.Fail(ErrStuck)
}

// receiveTimeoutNow handles the request with which a leader makes this member start an election. The
// library obeys it from any sender and in any role, even if it was delayed until a later term.
func (g *Guards) receiveTimeoutNow(req *raft.TimeoutNowRequest) raft.RPCResponse {
	if _, leader := g.Raft.LeaderWithID(); string(leader) != string(req.ID) {
		return raft.RPCResponse{Error: errNotFollowed}
	}

	request := heartbeat{raft.ServerID(req.ID), g.Raft.CurrentTerm(), time.Now()}
	g.leadership.mu.Lock()
	g.leadership.handOver = request
	g.leadership.mu.Unlock()
	return g.deliver(req, nil)
}

// TransferredBy returns the leader at whose request the member has begun its current term, or "" if there is none.
func (g *Guards) TransferredBy() raft.ServerID {
	term := g.Raft.CurrentTerm()
	g.leadership.mu.Lock()
	defer g.leadership.mu.Unlock()
	if request := g.leadership.handOver; request.term+1 == term {
		return request.sender
	}
	return ""
}
