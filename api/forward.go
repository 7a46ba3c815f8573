package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/identity"
)

// headerForwarded marks a forwarded request and carries its remaining time. Such a request is not
// forwarded again, which prevents a loop between two servers that each believe the other leads.
const headerForwarded = "Localsnap-Forwarded"

const (
	dialTimeout     = time.Second
	maxPeerConns    = 128
	idlePeerTimeout = 30 * time.Second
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
				ctx, cancel := context.WithTimeout(ctx, dialTimeout)
				defer cancel()
				return dial(ctx, address)
			},
			MaxConnsPerHost:     maxPeerConns,
			MaxIdleConnsPerHost: maxPeerConns,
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

// forward sends a request to the leader at address and relays the reply. On error nothing has been
// written to w. The error is cluster.ErrNotLeader if the request certainly had no effect, and
// cluster.ErrUnknown if it may have.
func (s *service) forward(ctx context.Context, w http.ResponseWriter, address string, r *http.Request, c call, id string, who caller) error {
	request, err := c.copyFor(ctx, address)
	if err != nil {
		return fmt.Errorf("forward to %s: %w", address, err)
	}
	request.Header.Set(headerRequestID, id)
	request.Header[headerQuery] = r.Header[headerQuery]
	who.vouch(request.Header)
	if deadline, ok := ctx.Deadline(); ok {
		request.Header.Set(headerForwarded, time.Until(deadline).String())
	}
	response, err := s.peers.Do(request)
	if err != nil {
		var dial *net.OpError
		if errors.As(err, &dial) && dial.Op == "dial" {
			return fmt.Errorf("%w: %w", cluster.ErrNotLeader, err)
		}
		return fmt.Errorf("%w: %w", cluster.ErrUnknown, err)
	}
	defer response.Body.Close()
	if response.StatusCode == http.StatusMisdirectedRequest {
		return fmt.Errorf("forward to %s: %w", address, cluster.ErrNotLeader)
	}
	if err := c.checkReply(response); err != nil {
		return err
	}
	for _, name := range []string{"Content-Type", "Content-Length", "Retry-After", "WWW-Authenticate", headerRequestID} {
		if value := response.Header.Get(name); value != "" {
			w.Header().Set(name, value)
		}
	}
	w.WriteHeader(response.StatusCode)
	if _, err := io.Copy(w, response.Body); err != nil {
		s.log.Warn("api: forwarded reply was truncated", "request", id, "leader", address, "err", err)
	}
	return nil
}

// misdirected replies to a forwarded request that this server is not the leader, or is stopping,
// and has not executed it.
func (s *service) misdirected(w http.ResponseWriter, id string) {
	s.write(w, http.StatusMisdirectedRequest, id, &client.Reply{
		Code: client.Stopped, Detail: "this server is not the leader, or is stopping; nothing was done",
	})
}
