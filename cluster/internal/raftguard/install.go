package raftguard

import (
	"errors"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/cluster/internal/snapstore"
)

// stallTimeouts times Config.Timeout is how long the sender of a snapshot may be silent.
const stallTimeouts = 5

var errStalled = errors.New("the leader has stopped sending its snapshot")

// errRejected is the response to a corrupt snapshot. The transport sends only an error's text, so this
// text must not change.
var errRejected = errors.New("the receiver has discarded a corrupt snapshot")

// InstallSnapshot implements raft.Transport. A deposed leader sends nothing, because its snapshot may be
// of a later term than the request.
func (t transport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	if err := t.guards.checkSender(req.Term); err != nil {
		return err
	}
	t.guards.followers.caughtUp.Delete(id)

	err := t.NetworkTransport.InstallSnapshot(id, to, req, resp, data)
	if rejected := err != nil && err.Error() == errRejected.Error(); rejected {
		t.guards.snapshots.unreadable.raise()
	}
	return err
}

// receiveSnapshot handles an InstallSnapshot request.
//
// The library's main loop reads the snapshot through a pipe, so that it can time out. A sender that is
// paused or cut off would otherwise block that loop, and with it this member's vote for a successor.
func (g *Guards) receiveSnapshot(rpc raft.RPC, req *raft.InstallSnapshotRequest) {
	body, sender := io.Pipe()
	defer body.Close()
	response := make(chan raft.RPCResponse, 1)
	go func() { // the connection's goroutine waits for this one, and must not read before it has ended
		_, err := io.Copy(sender, rpc.Reader)
		sender.CloseWithError(err)
		_, _ = io.Copy(io.Discard, rpc.Reader) // the sender reads the response only after it has sent all
		rpc.RespChan <- <-response
	}()
	response <- g.install(req, timedReader{body, sender, stallTimeouts * g.timeout})
}

// install installs a snapshot, unless the member already has the entries that it covers.
//
// A member that has them keeps its log, as section 7 of the Raft paper requires. The library would keep
// the log too, but forget the changes of the membership that follow the snapshot. An AppendEntries request
// without entries finds out which case it is, and also lets the library check the sender's term.
func (g *Guards) install(req *raft.InstallSnapshotRequest, body io.Reader) raft.RPCResponse {
	matched := g.receiveEntries(&raft.AppendEntriesRequest{
		RPCHeader: req.RPCHeader, Term: req.Term, PrevLogEntry: req.LastLogIndex, PrevLogTerm: req.LastLogTerm,
	})
	if matched.Error != nil {
		return raft.RPCResponse{Error: matched.Error}
	}
	if resp := matched.Response.(*raft.AppendEntriesResponse); resp.Success {
		return raft.RPCResponse{Response: &raft.InstallSnapshotResponse{RPCHeader: resp.RPCHeader, Term: resp.Term, Success: true}}
	}

	installed := g.deliver(req, body)
	if errors.Is(installed.Error, snapstore.ErrInvalid) {
		g.log.Error("cluster: discarding a corrupt Raft snapshot from another server", "sender", string(req.ID), "err", installed.Error)
		installed.Error = errRejected
	}
	return installed
}

// A timedReader reads from a pipe, and breaks it if one read takes longer than limit.
type timedReader struct {
	reader *io.PipeReader
	writer *io.PipeWriter
	limit  time.Duration
}

func (r timedReader) Read(p []byte) (int, error) {
	timer := time.AfterFunc(r.limit, func() { r.writer.CloseWithError(errStalled) })
	defer timer.Stop()
	return r.reader.Read(p)
}
