package raftguard

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/localsnap/localsnap/integration/testkit/memnet"
)

// wires connects endpoints by the IDs of their members.
type wires struct{ addresses sync.Map }

// An endpoint is a raft.StreamLayer whose Close also closes its connections.
type endpoint struct {
	net.Listener
	wires  *wires
	closed context.Context
	close  context.CancelFunc
}

func (w *wires) listen(id string) *endpoint {
	e := &endpoint{Listener: memnet.Listen(), wires: w}
	e.closed, e.close = context.WithCancel(context.Background())
	w.addresses.Store(raft.ServerAddress(id), e.Addr().String())
	return e
}

// transport has a long timeout, so that only the guards end a wait. It offers pipelines, which the guards refuse.
func (e *endpoint) transport() *raft.NetworkTransport {
	return raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: e, Logger: hclog.NewNullLogger(), MaxPool: 3, Timeout: time.Minute,
	})
}

func (e *endpoint) track(conn net.Conn, err error) (net.Conn, error) {
	if err == nil {
		context.AfterFunc(e.closed, func() { conn.Close() })
	}
	return conn, err
}

func (e *endpoint) Accept() (net.Conn, error) { return e.track(e.Listener.Accept()) }

func (e *endpoint) Dial(to raft.ServerAddress, _ time.Duration) (net.Conn, error) {
	address, known := e.wires.addresses.Load(to)
	if !known {
		return nil, errLost
	}
	return e.track(memnet.Dial(e.closed, address.(string)))
}

func (e *endpoint) Close() error {
	e.close()
	return e.Listener.Close()
}

var errLost = errors.New("the request was lost")

// A script returns a peer's response to a request, or nil to lose the request. It may block.
type script func(p *peer, req raft.WithRPCHeader) raft.WithRPCHeader

// A peer is a member whose part a test plays. It loses all requests until it has a script.
type peer struct {
	*raft.NetworkTransport
	t       *testing.T
	id      string
	ended   <-chan struct{} // closed at the end of the test
	current atomic.Pointer[script]
}

func newPeer(t *testing.T, w *wires, id string) *peer {
	p := &peer{NetworkTransport: w.listen(id).transport(), t: t, id: id, ended: t.Context().Done()}
	var serving sync.WaitGroup
	serving.Go(func() {
		for {
			select {
			case rpc := <-p.Consumer():
				serving.Go(func() { p.answer(rpc) })
			case <-p.ended:
				return
			}
		}
	})
	t.Cleanup(func() {
		p.Close()
		serving.Wait()
	})
	return p
}

func (p *peer) script(s script) { p.current.Store(&s) }

func (p *peer) answer(rpc raft.RPC) {
	if rpc.Reader != nil {
		_, _ = io.Copy(io.Discard, rpc.Reader)
	}
	var resp raft.WithRPCHeader
	if s := p.current.Load(); s != nil && *s != nil {
		resp = (*s)(p, rpc.Command.(raft.WithRPCHeader))
	}
	p.wait(time.Millisecond) // the time on the network
	if resp == nil {
		rpc.Respond(nil, errLost)
		return
	}
	if failed, ok := resp.(failure); ok {
		rpc.Respond(nil, failed.err)
		return
	}
	rpc.Respond(resp, nil)
}

// wait sleeps, at most until the end of the test.
func (p *peer) wait(d time.Duration) {
	select {
	case <-time.After(d):
	case <-p.ended:
	}
}

// follow is the script of a peer that agrees to everything, but never campaigns.
func follow(_ *peer, req raft.WithRPCHeader) raft.WithRPCHeader {
	switch req := req.(type) {
	case *raft.RequestPreVoteRequest:
		return &raft.RequestPreVoteResponse{Term: req.Term, Granted: true}
	case *raft.RequestVoteRequest:
		return &raft.RequestVoteResponse{Term: req.Term, Granted: true}
	case *raft.AppendEntriesRequest:
		return &raft.AppendEntriesResponse{Term: req.Term, Success: true}
	case *raft.InstallSnapshotRequest:
		return &raft.InstallSnapshotResponse{Term: req.Term, Success: true}
	}
	return &raft.TimeoutNowResponse{}
}

func isHeartbeat(req raft.WithRPCHeader) bool {
	entries, ok := req.(*raft.AppendEntriesRequest)
	return ok && end(entries).index == 0
}

// lag is the script of a peer that gets only the heartbeats.
func lag(p *peer, req raft.WithRPCHeader) raft.WithRPCHeader {
	if isHeartbeat(req) {
		return follow(p, req)
	}
	return nil
}

func (p *peer) header() raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(p.id), Addr: []byte(p.id)}
}

// commands returns one entry for each word, after the given index.
func commands(after, term uint64, words string) (entries []*raft.Log) {
	for i, word := range strings.Fields(words) {
		entries = append(entries, &raft.Log{Index: after + 1 + uint64(i), Term: term, Data: []byte(word)})
	}
	return entries
}

// first is the entry that Bootstrap writes.
var first = position{1, 1}

// offer sends an AppendEntries request to the member, and reports whether it succeeded.
func (p *peer) offer(term uint64, previous position, entries []*raft.Log, commit uint64) bool {
	var resp raft.AppendEntriesResponse
	err := p.AppendEntries("a", "a", &raft.AppendEntriesRequest{
		RPCHeader: p.header(), Term: term, PrevLogEntry: previous.index, PrevLogTerm: previous.term, Entries: entries, LeaderCommitIndex: commit,
	}, &resp)
	return err == nil && resp.Success
}

// send is offer for a request that must succeed.
func (p *peer) send(term uint64, previous position, entries []*raft.Log, commit uint64) {
	p.t.Helper()
	if !p.offer(term, previous, entries, commit) {
		p.t.Fatalf("the member rejects the entries after %v in term %d", previous, term)
	}
}

func (p *peer) heartbeat(term uint64) bool { return p.offer(term, position{}, nil, 0) }

// stream sends a snapshot with the initial membership, and reports whether that succeeded.
func (p *peer) stream(term uint64, last position, size int, data io.Reader) bool {
	resp, err := p.request(term, last, size, data)
	return err == nil && resp.Success
}

// request is like stream, but returns the response.
func (p *peer) request(term uint64, last position, size int, data io.Reader) (resp raft.InstallSnapshotResponse, err error) {
	err = p.InstallSnapshot("a", "a", &raft.InstallSnapshotRequest{
		RPCHeader: p.header(), SnapshotVersion: 1, Term: term, LastLogIndex: last.index, LastLogTerm: last.term,
		Configuration: raft.EncodeConfiguration(voters("a", "b", "c")), ConfigurationIndex: 1, Size: int64(size),
	}, &resp, data)
	return resp, err
}

func (p *peer) install(term uint64, last position, state string) bool {
	return p.stream(term, last, len(state), strings.NewReader(state))
}

// campaign reports whether the member votes for the peer, although it may know a leader.
func (p *peer) campaign(term uint64, last position) bool {
	var resp raft.RequestVoteResponse
	err := p.RequestVote("a", "a", &raft.RequestVoteRequest{
		RPCHeader: p.header(), Term: term, LastLogIndex: last.index, LastLogTerm: last.term, LeadershipTransfer: true,
	}, &resp)
	return err == nil && resp.Granted
}
