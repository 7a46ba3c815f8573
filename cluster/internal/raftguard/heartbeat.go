package raftguard

import "github.com/hashicorp/raft"

// SetHeartbeatHandler implements raft.Transport. It replaces the library's handler, which changes the
// term and the role while the main loop uses them. A check of the term before calling that handler would
// not suffice, because the term can change after the check.
func (t transport) SetHeartbeatHandler(func(raft.RPC)) {
	t.NetworkTransport.SetHeartbeatHandler(t.guards.answerHeartbeat)
}

// answerHeartbeat replies to a heartbeat without changing the term or the role, and queues a copy for the main loop.
// The reply cannot wait for that loop: the loop waits for the disk, and a leader without replies steps down.
//
// A successful reply states only that this member has not entered a later term than the sender's. The
// leader needs no more, because a heartbeat acknowledges no entry.
func (g *Guards) answerHeartbeat(rpc raft.RPC) {
	req := rpc.Command.(*raft.AppendEntriesRequest)
	term := g.currentTerm()
	if req.Term < term {
		rpc.Respond(&raft.AppendEntriesResponse{Term: term, LastLog: g.Raft.LastIndex()}, nil)
		return
	}
	g.leadership.recordHeartbeat(req)
	select {
	case g.heartbeats <- req:
	default: // the queued copy restarts the election timer too, and the leader keeps sending
	}
	rpc.Respond(&raft.AppendEntriesResponse{Term: req.Term, LastLog: g.Raft.LastIndex(), Success: true}, nil)
}
