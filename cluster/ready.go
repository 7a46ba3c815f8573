package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/localsnap/localsnap/internal/sleep"
)

// errOlderMember means that the format cannot be raised before a rolling upgrade has finished.
var errOlderMember = errors.New("a member runs an older version")

// formatRounds is the number of probes, one per [Config.Timeout], for which AwaitFormat expects
// a cluster whose members all reply to elect a leader and raise its format.
const formatRounds = 75

// AwaitFormat blocks until this member's state has the newest format that the member supports,
// so that no command is rejected as too new, or until ctx ends.
//
// The leader raises the format only when every member reports that it supports the new one.
// AwaitFormat therefore returns early if a member runs an older version, or if the format is
// delayed, for example by an unreachable member: a rolling upgrade must not cost availability.
// A cluster that Open has just bootstrapped is the exception. There AwaitFormat keeps waiting
// through a delay, and passes its reason to delayed after each probe. It does that for ErrTooOld too.
func (n *Node) AwaitFormat(ctx context.Context, delayed func(reason error)) {
	ctx, cancel := context.WithCancel(ctx)
	var polling sync.WaitGroup
	defer polling.Wait()
	defer cancel()
	polling.Go(func() {
		defer cancel()
		for ctx.Err() == nil && n.format() < n.config.format {
			sleep.For(ctx, n.config.Timeout/40)
		}
	})
	for round := 1; ctx.Err() == nil; round++ {
		err := n.probeFormats(ctx)
		if err == nil && round > formatRounds {
			err = fmt.Errorf("no leader has initialized the metadata within %v", (formatRounds * n.config.Timeout).Round(time.Second))
		}
		switch {
		case ctx.Err() == nil && errors.Is(err, ErrTooOld):
			delayed(err)
		case ctx.Err() != nil, errors.Is(err, errOlderMember), err != nil && !n.bootstrapped:
			return
		case err != nil:
			delayed(err)
		}
		sleep.For(ctx, n.config.Timeout)
	}
}

// probeFormats contacts every member once. It returns nil if all of them reply and support this
// member's newest format.
func (n *Node) probeFormats(ctx context.Context) error {
	if member, _ := n.Seated(); !member {
		return errors.New("this server has not joined the cluster yet")
	}
	ctx, cancel := context.WithTimeout(ctx, 5*n.config.Timeout)
	defer cancel()
	seats := n.raftMembers()
	errs := make([]error, len(seats))
	var calls sync.WaitGroup
	for i, s := range seats {
		calls.Go(func() {
			r, err := n.probe(ctx, s)
			switch {
			case errors.Is(err, ErrTooOld):
				errs[i] = fmt.Errorf("server %s %w", s.ID, ErrTooOld)
			case err != nil:
				errs[i] = fmt.Errorf("server %s does not respond: start it, or remove it from the cluster", s.ID)
			case r.Health.Format < n.config.format:
				errs[i] = errOlderMember
			}
		})
	}
	calls.Wait()
	return errors.Join(errs...)
}
