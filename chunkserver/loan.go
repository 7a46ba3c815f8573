package chunkserver

import (
	"context"
	"fmt"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/internal/margin"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/internal/sleep"
)

// This file connects the margin.Lender to the metadata leader.

const (
	// loanPeriod is the interval at which the loans are checked for a request that is due.
	loanPeriod = 250 * time.Millisecond
	// repayTimeout bounds the wait for the leader's purge.
	repayTimeout = time.Minute
)

// repayLoans asks the leader to purge the blocks that overwrites have replaced, until the server stops.
func (s *Server) repayLoans() {
	for {
		var nextCheck <-chan time.Time
		if !s.lender.Idle() {
			nextCheck = time.After(sleep.UntilNext(loanPeriod))
		}

		select {
		case <-nextCheck:
		case <-s.lender.Urgent():
		case <-s.ctx.Done():
			return
		}
		for _, req := range s.lender.Due(time.Now()) {
			s.running.Go(func() {
				seq, views, err := s.reportOverwritten(req.Overwritten)
				s.lender.Answered(time.Now(), req, seq, views, err)
			})
		}
	}
}

// reportOverwritten sends a request to the leader, and returns the views in its reply.
func (s *Server) reportOverwritten(req wire.Overwritten) (chunk.Seq, []*chunk.View, error) {
	leader := s.leader.Load()
	if leader == nil {
		return 0, nil, fmt.Errorf("%w: no session with the metadata leader", wire.ErrUnavailable)
	}
	ctx, cancel := context.WithTimeout(s.ctx, repayTimeout)
	defer cancel()
	var reply wire.VolumeViews
	if err := wire.Ask(ctx, leader, wire.KindOverwritten, req, &reply); err != nil {
		return 0, nil, err
	}
	views, err := s.views.parseAll(reply.Views)
	return reply.UpTo, views, err
}

// endLoan passes the result of a write to the lender, if the write has a loan.
func (s *Server) endLoan(loan margin.Loan, result error) {
	switch {
	case loan.Bytes == 0:
	case result == nil:
		s.lender.Repay(loan)
	default:
		s.lender.Cancel(loan) // if the write commits in a later epoch, the leader's sweep frees the old blocks
	}
}
