package main

import (
	"context"
	"fmt"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/internal/sleep"
)

const (
	// diagnosisTime is how long the servers get to say whether they have a leader.
	diagnosisTime = time.Second
	// noticePeriod is how long a request waits before the servers are asked that, and the pause until they are asked
	// again. An ordinary election ends sooner.
	noticePeriod = 3 * time.Second
)

// leaderlessError is the diagnosis of a cluster without a leader. It has the exit code of an unreachable cluster.
type leaderlessError struct{ doctor.Finding }

func (e leaderlessError) Error() string {
	return fmt.Sprintf("%s. %s For the steps, run localsnap doctor", e.What, e.Why)
}

func (leaderlessError) Is(target error) bool { return target == errUnreachable }

// diagnoseWait finds out whether a request that begins now waits for a leader. It warns the user of that early, and
// asks again during the request's last moment, so that the diagnosis does not extend --timeout. The caller must call
// finish once, when the request has ended. That returns the last moment's leaderlessError, or nil.
func (a *access) diagnoseWait(ctx context.Context) (finish func() error) {
	ctx, cancel := context.WithCancel(ctx)
	beforeLastMoment, cancelNotice := context.WithTimeout(ctx, a.Timeout-min(diagnosisTime, a.Timeout/2))
	diagnosis := make(chan error, 1)
	go func() {
		defer cancelNotice()
		a.warnIfLeaderless(beforeLastMoment)
		<-beforeLastMoment.Done()
		diagnosis <- a.findLeaderless(ctx)
	}()

	return func() error {
		cancel()
		return <-diagnosis
	}
}

// warnIfLeaderless asks the servers periodically, until ctx ends or it has printed the diagnosis.
func (a *access) warnIfLeaderless(ctx context.Context) {
	for sleep.For(ctx, noticePeriod) == nil {
		asking, done := context.WithTimeout(ctx, diagnosisTime)
		err := a.findLeaderless(asking)
		done()

		if err != nil && ctx.Err() == nil {
			a.warn(fmt.Sprintf("%v. This command waits up to %v for a leader.", err, a.Timeout))
			return
		}
	}
}

// findLeaderless returns a leaderlessError if the servers report that they have no leader, and otherwise nil.
func (a *access) findLeaderless(ctx context.Context) error {
	if ctx.Err() != nil {
		return nil
	}

	reply, _ := a.api.GetQuorum(ctx) // without a reply, the request's own error is right
	if reply.Leadership != client.LeaderMissing {
		return nil
	}
	return leaderlessError{(&doctor.NoLeader{QuorumReply: reply}).Finding(time.Now())}
}
