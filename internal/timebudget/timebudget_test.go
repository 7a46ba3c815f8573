package timebudget

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestOrder(t *testing.T) {
	const (
		wait = Request - CommitTime
		// retry is the pause after which the leader repeats a purge that has failed.
		retry = time.Second
	)
	for _, c := range []struct {
		rule            string
		shorter, longer time.Duration
	}{
		{"a purge resumes within a request", election + Patience + DriveHeartbeat + retry, wait},
		{"a dead gateway's writer is fenced within a request", election + WriterLease + LeaseReview, wait},
		{"a purge resumes after a leader's disk has hung", StalledLeader + election + Patience + retry, wait},
		{"the fence finds copysets without the dead drives", Patience + DriveHeartbeat, WriterLease},
		{"a live gateway keeps its leases during an election", election + GatewayHeartbeat, WriterLease},
		{"a reader, which cannot be fenced, has the longer lease", WriterLease, ReaderLease},
		{"a healthy gateway is never late", GatewayHeartbeat, LateGateway},
		{"a dead gateway is late before its client counts as attached", LateGateway, Disconnect},
		{"a server notices a dead leader before it hands requests back", 2 * ElectionTimeout, PulseTimeout},
		{"a wait for a client is bounded like all long waits", LongWait, Disconnect},
	} {
		if c.shorter >= c.longer {
			t.Errorf("%s, but %v is not shorter than %v", c.rule, c.shorter, c.longer)
		}
	}
}

func TestWaitEndsBeforeTheRequest(t *testing.T) {
	timedOut := errors.New("timed out")
	for name, c := range map[string]struct{ left, want time.Duration }{
		"new request": {Request, Request - CommitTime},
		"little time": {400 * time.Millisecond, 300 * time.Millisecond},
		"no deadline": {0, Request - CommitTime},
	} {
		synctest.Test(t, func(t *testing.T) {
			request, began := t.Context(), time.Now()
			if c.left != 0 {
				var cancel context.CancelFunc
				request, cancel = context.WithTimeout(request, c.left)
				defer cancel()
			}

			wait, cancel := ForWait(request, timedOut)
			defer cancel()
			<-wait.Done()
			if took := time.Since(began); took != c.want || context.Cause(wait) != timedOut {
				t.Errorf("%s: the wait has ended after %v with %v, want %v", name, took, context.Cause(wait), c.want)
			}
		})
	}
}
