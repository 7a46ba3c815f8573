package api

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/internal/phrase"
	"github.com/localsnap/localsnap/internal/sleep"
)

var (
	errNoLeader = apierror.NoEffect("no leader was found before the request's deadline")
	errStopping = apierror.NoEffect("this server is stopping")
	// errMisdirected tells the server that has forwarded a request to look for the leader again.
	errMisdirected = apierror.NoEffect("this server is not the leader, or is stopping")
)

// A pendingRequest is a request that this server has decoded, and not yet answered.
type pendingRequest struct {
	actions.Request
	call      call
	original  *http.Request
	id        string
	who       access.Caller
	arrived   time.Time
	forwarded bool         // another server has sent the request
	copy      actions.Copy // what relates the request to other copies of it

	// uncertain means that an earlier attempt, of this server or of the load balancer, may have been executed.
	uncertain bool
}

// dispatch gets a request executed by the leader, and follows changes of the leader until ctx ends. After an unknown
// outcome, it tries again only if that cannot do harm.
//
// If this server leads, dispatch returns the reply. If another one does, it relays that server's reply to w, and
// returns neither a reply nor an error.
func (s *service) dispatch(ctx context.Context, w http.ResponseWriter, p *pendingRequest) (reply, error) {
	for !s.isStopping() {
		if !p.Action.Query && hungUp(p.original) {
			return nil, errHungUp
		}

		answer, err := s.attempt(ctx, w, p)
		protected := p.Action.Keyed && p.copy.Key != ""
		repeatable := p.Action.ReadOnly || protected

		switch {
		case errors.Is(err, cluster.ErrNotLeader):
		case !apierror.IsInterruption(err), !repeatable, ctx.Err() != nil:
			return answer, err
		case p.forwarded: // the forwarding server repeats the request
			return nil, cluster.ErrUnknown
		default:
			p.uncertain = true
		}

		if sleep.For(ctx, pollInterval) != nil {
			return nil, errNoLeader
		}
	}

	if p.forwarded {
		return nil, errMisdirected
	}
	return nil, errStopping
}

// attempt executes or forwards a request once. Its results are those of dispatch, or cluster.ErrNotLeader.
// If the action takes a key, it gives one to a request that it forwards without one.
func (s *service) attempt(ctx context.Context, w http.ResponseWriter, p *pendingRequest) (reply, error) {
	address, self, known := s.metadata.Leader()
	switch {
	case self:
		return s.execute(ctx, p)
	case p.forwarded:
		return nil, errMisdirected
	case !known:
		return nil, cluster.ErrNotLeader
	}

	if p.Action.Keyed && p.copy.Key == "" {
		p.copy.Key = phrase.AutomaticKeyPrefix + uuid.NewString()
	}
	return nil, s.forward(ctx, w, address, p)
}

// execute executes a request on this server, which is the leader.
func (s *service) execute(ctx context.Context, p *pendingRequest) (reply, error) {
	resolved, err := s.identify(ctx, p.who, p.arrived)
	if err != nil {
		return nil, err
	}

	return s.executor.Execute(ctx, p.Request, resolved, p.copy)
}
