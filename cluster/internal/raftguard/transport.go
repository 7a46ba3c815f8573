package raftguard

import (
	"io"

	"github.com/hashicorp/raft"
)

// transport is the network as the library sees it.
type transport struct {
	*raft.NetworkTransport
	guards *Guards
}

// Consumer implements raft.Transport.
func (t transport) Consumer() <-chan raft.RPC { return t.guards.requests }

// relay passes the received requests through the guards to the library's main loop, until the member
// stops. It passes one at a time, so no other request changes the log while a guard acts on it.
func (g *Guards) relay() {
	for {
		select {
		case rpc := <-g.network.Consumer():
			g.receive(rpc)
		case heartbeat := <-g.heartbeats:
			g.deliver(heartbeat, nil)
		case <-g.stopped:
			return
		}
	}
}

// receive handles one request other than a heartbeat.
func (g *Guards) receive(rpc raft.RPC) {
	switch req := rpc.Command.(type) {
	case *raft.AppendEntriesRequest:
		rpc.RespChan <- g.receiveEntries(req)
	case *raft.InstallSnapshotRequest:
		g.receiveSnapshot(rpc, req)
	case *raft.TimeoutNowRequest:
		rpc.RespChan <- g.receiveTimeoutNow(req)
	case raft.WithRPCHeader:
		rpc.RespChan <- g.deliver(req, nil)
	}
}

// deliver hands a request to the library's main loop, and returns the response. Only a snapshot has a body.
func (g *Guards) deliver(req raft.WithRPCHeader, body io.Reader) raft.RPCResponse {
	response := make(chan raft.RPCResponse, 1)
	select {
	case g.requests <- raft.RPC{Command: req, Reader: body, RespChan: response}:
	case <-g.stopped:
	}
	select {
	case r := <-response:
		return r
	case <-g.stopped:
		return raft.RPCResponse{Error: raft.ErrRaftShutdown}
	}
}
