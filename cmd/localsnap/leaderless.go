package main

import (
	"context"
	"fmt"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
)

// diagnosisTime is how long before the timeout of a request the servers are asked whether they have a leader.
const diagnosisTime = time.Second

// leaderlessError is the diagnosis of a cluster without a leader. It has the exit code of an unreachable cluster.
type leaderlessError struct{ doctor.Finding }

func (e leaderlessError) Error() string {
	return fmt.Sprintf("%s. %s For the steps, run localsnap doctor", e.What, e.Why)
}

func (leaderlessError) Is(target error) bool { return target == errUnreachable }

// diagnoseTimeout queries the servers during the last moment of a request, so that the diagnosis does not extend
// --timeout. The caller must call finish once, when the request has ended. That returns a leaderlessError or nil.
func (a *access) diagnoseTimeout(ctx context.Context) (finish func() error) {
	ctx, cancel := context.WithCancel(ctx)
	replies := make(chan client.QuorumReply, 1)
	timer := time.AfterFunc(a.Timeout-min(diagnosisTime, a.Timeout/2), func() {
		reply, _ := a.api.GetQuorum(ctx) // without a reply, the request's own error is right
		replies <- reply
	})

	return func() error {
		cancel()
		if timer.Stop() {
			return nil
		}
		reply := <-replies
		if reply.Leadership != client.LeaderMissing {
			return nil
		}
		return leaderlessError{(&doctor.NoLeader{QuorumReply: reply}).Finding(time.Now())}
	}
}
