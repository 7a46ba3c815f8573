package api

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/internal/sleep"
	"github.com/localsnap/localsnap/internal/timebudget"
)

// headerForwarded marks a forwarded request and carries its remaining time. Such a request is not
// forwarded again, which prevents a loop between two servers that each believe the other leads.
const headerForwarded = "Localsnap-Forwarded"

const (
	idlePeerTimeout = 30 * time.Second

	// maxBriefForwards bounds the requests that a follower has forwarded less than briefForward ago. Further ones queue
	// here, so that they do not use up the leader's limit. An older request is probably in one of the leader's long
	// waits. Those have connections of their own, so they hold up no other request.
	maxBriefForwards = 128
	briefForward     = timebudget.LongWait / 4
	maxPeerConns     = maxBriefForwards + timebudget.MaxLongWaits

	// handoverGrace is the time in which a healthy leader that has stepped down finishes its replies.
	handoverGrace = 750 * time.Millisecond
)

// newPeers returns the client that forwards requests. It ignores redirects and proxies, so a
// request reaches only the chosen address. If dial is nil, id's dialer provides TLS, if any.
func newPeers(id *identity.Identity, dial func(context.Context, string) (net.Conn, error)) *http.Client {
	if dial == nil {
		dial = id.Dialer(identity.Server)
	}
	return &http.Client{
		Transport: &http.Transport{
			DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
				return dialPeer(ctx, dial, address)
			},
			MaxConnsPerHost:     maxPeerConns,
			MaxIdleConnsPerHost: maxBriefForwards,
			IdleConnTimeout:     idlePeerTimeout,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// left returns the time allowed for r, and whether another server forwarded it.
func (s *service) left(r *http.Request) (left time.Duration, forwarded bool) {
	text := r.Header.Get(headerForwarded)
	if text == "" {
		return s.timeout, false
	}
	left, err := time.ParseDuration(text)
	if err != nil {
		return s.timeout, true
	}
	return min(left, s.timeout), true
}

// forward sends a request to the leader at address and relays the reply. On error nothing has been written to w.
// The error is cluster.ErrNotLeader if the request has not reached a leader, and cluster.ErrUnknown if it may have
// taken effect. A reply with code -4 becomes an error too, unless it refuses an outdated request.
func (s *service) forward(ctx context.Context, w http.ResponseWriter, address string, p *pendingRequest) error {
	leave, err := s.queueForLeader(ctx, address)
	if err != nil {
		return err
	}
	defer leave()

	ctx, abandon := context.WithCancelCause(ctx)
	defer abandon(nil)

	request, err := p.copyFor(ctx, address)
	if err != nil {
		return fmt.Errorf("forward to %s: %w", address, err)
	}
	response, err := s.awaitLeader(request, p.Action, abandon)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if err := response.failure(); err != nil {
		return err
	}

	for _, name := range []string{"Content-Type", "Content-Length", "Retry-After", "WWW-Authenticate", headerRequestID} {
		if value := response.Header.Get(name); value != "" {
			w.Header().Set(name, value)
		}
	}
	w.WriteHeader(response.StatusCode)
	if err := response.copyBody(w); err != nil {
		s.log.Warn("api: forwarded reply was truncated", "request", p.id, "leader", address, "err", err)
	}
	return nil
}

// queueForLeader waits until this server may forward another request to the leader at address. The caller must call
// leave when that request has ended. The error is cluster.ErrNotLeader.
func (s *service) queueForLeader(ctx context.Context, address string) (leave func(), err error) {
	select {
	case s.forwards <- struct{}{}:
	case <-ctx.Done():
		return nil, cluster.ErrNotLeader
	}

	if leader, _, _ := s.metadata.Leader(); leader != address {
		<-s.forwards
		return nil, cluster.ErrNotLeader
	}

	free := func() { <-s.forwards }
	timer := time.AfterFunc(briefForward, free)
	return func() {
		if timer.Stop() {
			free()
		}
	}, nil
}

// copyFor returns the HTTP request that forwards p to the leader at address.
func (p *pendingRequest) copyFor(ctx context.Context, address string) (*http.Request, error) {
	request, err := p.call.copyFor(ctx, address)
	if err != nil {
		return nil, err
	}

	request.Header.Set(headerRequestID, p.id)
	request.Header[headerQuery] = p.original.Header[headerQuery]
	passOn(request.Header, p.copy)
	vouch(request.Header, p.who)
	nameSender(request.Header, p.original)
	if deadline, ok := ctx.Deadline(); ok {
		request.Header.Set(headerForwarded, time.Until(deadline).String())
	}
	return request, nil
}

// errDeposed ends the wait for a server that is no longer the leader.
var errDeposed = errors.New("another server has become the leader")

// awaitLeader sends a request, and waits for the reply. If the leader changes meanwhile, it calls abandon, which must
// cancel the request. Its errors are those of forward.
func (s *service) awaitLeader(request *http.Request, action actions.Action, abandon context.CancelCauseFunc) (leaderReply, error) {
	request, isConnecting := traceConnection(request)
	watching, stop := context.WithCancel(request.Context())
	var watcher sync.WaitGroup
	watcher.Go(func() {
		if !s.awaitSuccessor(watching, request.URL.Host, 0) {
			return
		}
		if isConnecting() { // a frozen server never ends the TLS handshake
			abandon(errDeposed)
		} else if !action.Deposes && sleep.For(watching, handoverGrace) == nil {
			abandon(errDeposed)
		}
	})
	response, err := fetchReply(s.peers, request)
	stop()
	watcher.Wait()

	deposed := errors.Is(context.Cause(request.Context()), errDeposed)
	if deposed && response.continues() { // the rest of the body can no longer be read
		err = errors.Join(errDeposed, response.Body.Close())
	}
	if err == nil {
		return response, nil
	}

	failure, isNetwork := errors.AsType[*net.OpError](err)
	if neverSent := isConnecting() || isNetwork && failure.Op == "dial"; neverSent {
		return leaderReply{}, fmt.Errorf("%w: %w", cluster.ErrNotLeader, err)
	}
	return leaderReply{}, fmt.Errorf("%w: %w", cluster.ErrUnknown, err)
}

// awaitSuccessor waits until another server than the one at address leads, and then for a grace period. It returns
// false if ctx ends first.
func (s *service) awaitSuccessor(ctx context.Context, address string, grace time.Duration) bool {
	for sleep.For(ctx, pollInterval) == nil {
		leader, self, known := s.metadata.Leader()
		otherLeads := known && leader != address
		if self || otherLeads {
			return sleep.For(ctx, grace) == nil
		}
	}
	return false
}

// misdirected replies to a forwarded request that this server is not the leader, or is stopping,
// and has not executed it.
func (s *service) misdirected(w http.ResponseWriter, id string) {
	s.answer(w, http.StatusMisdirectedRequest, id, "", nil, errMisdirected)
}
