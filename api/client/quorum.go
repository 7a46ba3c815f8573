package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync"
)

// Leadership is what one metadata server knows about the leader.
type Leadership string

// The values of [QuorumReply.Leadership].
const (
	LeaderKnown   Leadership = "known"    // the server is the leader, or follows one
	LeaderAwaited Leadership = "electing" // it has just lost the leader, and an election may follow
	LeaderMissing Leadership = "missing"  // it reaches too few servers for an election, or elections keep failing
)

// QuorumReply is one server's own view of the metadata servers. It needs no leader, so it may be stale.
// Only administrators get more than Leadership.
type QuorumReply struct {
	Reply
	Leadership Leadership
	Leader     string `json:",omitempty"` // host:port of the leader's API, if Leadership is LeaderKnown

	// The other fields are set only if Leadership is LeaderMissing.
	Server      string              `json:",omitempty"` // ID of the server that has replied
	Address     string              `json:",omitempty"` // host:port of its API
	Dir         string              `json:",omitempty"` // absolute path of its directory
	OnNode      bool                `json:",omitempty"` // it is part of a node
	ByHand      bool                `json:",omitempty"` // the cluster has nodes, and no service manager runs any of them
	Time        uint64              `json:",omitempty"` // its clock, in microseconds since 1970
	Leaderless  uint64              `json:",omitempty"` // microseconds since it knew a leader, or started
	Isolated    bool                `json:",omitempty"` // it does not reach a majority of the voters
	Reached     int                 `json:",omitempty"` // the number of servers that it reaches, including itself
	Unreachable []UnreachableServer `json:",omitempty"`
}

// UnreachableServer is a metadata server that another one cannot reach.
type UnreachableServer struct {
	ID      string
	Address string // host:port of its API
	Silent  uint64 // microseconds for which it is known to have been unreachable
	Fault   string `json:",omitempty"` // the error with which it has exited, if it could report that

	Damage *ServerDamage `json:",omitempty"` // see Server

	// Clock is set if its API replies nonetheless. A wrong clock may then be the reason why it is unreachable.
	Clock *ServerClock `json:",omitempty"`
}

// ServerClock is the clock of a metadata server, as another one has read it without verifying its certificate.
type ServerClock struct {
	Offset                int64  // microseconds by which it is ahead of the reader's
	ValidFrom, ValidUntil uint64 // the period in which its certificate is valid, in microseconds since 1970
}

// GetQuorum asks all servers at once what they know about the leader. If one knows a leader, GetQuorum returns
// its reply, and the client sends its next request there. Otherwise it returns the most hopeful reply that has
// arrived when ctx ends. It does not retry, and fails if no server replies.
func (c *Client) GetQuorum(ctx context.Context) (QuorumReply, error) {
	var calls sync.WaitGroup
	defer calls.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		server int
		reply  QuorumReply
		err    error
	}
	results := make(chan result, len(c.servers))
	for i, server := range c.servers {
		calls.Go(func() {
			r := result{server: i}
			r.err = c.try(ctx, new(attempts), server, "/quorum", http.Header{}, &r.reply)
			results <- r
		})
	}
	var best QuorumReply
	errs := []error{errors.New("no server has replied")}
	for range c.servers {
		switch r := <-results; {
		case r.err != nil:
			errs = append(errs, r.err)
		case r.reply.Leadership == LeaderKnown:
			c.current.Store(uint64(r.server))
			return r.reply, nil
		case best.Leadership == "", r.reply.moreHopeful(best):
			best = r.reply
		}
	}
	if best.Leadership == "" {
		return best, fmt.Errorf("GetQuorum: %w", errors.Join(errs...))
	}
	return best, nil
}

// moreHopeful reports whether r comes from a server that is closer to a leader than the one of other, or has more details.
func (r QuorumReply) moreHopeful(other QuorumReply) bool {
	if r.Leadership != other.Leadership {
		return r.Leadership == LeaderAwaited
	}
	if detailed := r.Server != ""; detailed != (other.Server != "") { // a server with a wrong clock rejects the caller's certificate
		return detailed
	}
	return len(r.Unreachable) < len(other.Unreachable)
}
