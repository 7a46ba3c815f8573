package overview

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// leaderPatience is how long a query may take before the servers are asked whether they have a leader.
	// A healthy leader needs less, even if it waits for a server that is down.
	leaderPatience = time.Second
	// quorumTimeout limits the wait for their replies, because the servers that are down may never send one.
	quorumTimeout = time.Second
)

// errOtherServer ends a query that may be waiting at a server without a leader, although another has one.
var errOtherServer = errors.New("another server knows the leader")

// UnlessLeaderless runs a query, but ends it early with a *doctor.NoLeader if the servers report that they have
// no leader. A server would hold the query until its deadline, and the client would then repeat it.
func UnlessLeaderless(ctx context.Context, c *client.Client, query func(context.Context) error) error {
	err := watchQuery(ctx, c, query, true)
	if err == errOtherServer {
		return watchQuery(ctx, c, query, false)
	}
	return err
}

// watchQuery implements UnlessLeaderless. If mayRedirect is set, it also ends a slow query if a server knows a leader.
func watchQuery(ctx context.Context, c *client.Client, query func(context.Context) error, mayRedirect bool) error {
	var watching sync.WaitGroup
	defer watching.Wait()
	watched, end := context.WithCancelCause(ctx)
	defer end(nil)
	watching.Go(func() {
		for pause := leaderPatience; sleep.For(watched, pause) == nil; pause = leaderPatience / 4 {
			asking, cancel := context.WithTimeout(watched, quorumTimeout)
			reply, _ := c.GetQuorum(asking) // without a reply, the query reports its own error
			cancel()
			if reply.Leadership == client.LeaderMissing {
				end(&doctor.NoLeader{QuorumReply: reply})
			}
			if reply.Leadership == client.LeaderKnown && mayRedirect {
				end(errOtherServer)
			}
		}
	})
	err := query(watched)
	if err != nil && watched.Err() != nil && ctx.Err() == nil {
		return context.Cause(watched)
	}
	return err
}
