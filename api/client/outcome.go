package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptrace"
	"sync/atomic"

	"github.com/localsnap/localsnap/api/retry"
)

// ErrUnknownOutcome is wrapped by the error of a change that may have taken effect, or may still do so. One of its
// attempts has reached a server or a load balancer, and the client has not learned the result.
var ErrUnknownOutcome = errors.New("the outcome is unknown: the request may have taken effect")

// attempts remembers whether any attempt of one call has an unknown outcome.
type attempts struct {
	// connections counts the connections that the current attempt has got. There can be several, because net/http
	// repeats a request by itself if a reused connection fails.
	connections atomic.Int32
	// traced means that the transport reports its connections. One that the caller has supplied may not.
	traced atomic.Bool
	// canceled means that the context had ended before the current attempt began.
	canceled bool

	unknown bool
}

// begin starts an attempt, and returns the context for its HTTP request.
func (a *attempts) begin(ctx context.Context) context.Context {
	a.connections.Store(0)
	a.canceled = ctx.Err() != nil
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { a.traced.Store(true) },
		GotConn: func(httptrace.GotConnInfo) { a.connections.Add(1) },
	})
}

// unanswered ends an attempt that has failed without a reply.
func (a *attempts) unanswered(err error) {
	connections := a.connections.Load()
	neverConnected := connections == 0 && (a.traced.Load() || a.canceled)
	turnedAway := certificateRejected(err) && connections <= 1

	mayHaveArrived := !neverConnected && !turnedAway
	a.unknown = a.unknown || mayHaveArrived
}

// answered ends an attempt that has got a reply. conclusive means that the reply states what the attempt has done.
func (a *attempts) answered(conclusive bool) {
	repeated := a.connections.Load() > 1
	a.unknown = a.unknown || repeated || !conclusive
}

// isConclusive reports whether a response, which has led to err, states what its attempt has done.
func isConclusive(response *http.Response, err error) bool {
	decided := err == nil || IsFinalRefusal(err)
	noEffect := response.Header.Get(retry.HeaderNoEffect) != ""
	turnedAway := response.StatusCode >= http.StatusMultipleChoices && response.StatusCode < http.StatusInternalServerError
	return decided || noEffect || turnedAway
}

// explain returns the error of a change whose last attempt has ended with err, which may be nil.
func (a *attempts) explain(err error) error {
	// A refusal covers the earlier attempts, because they had the same key. But a server checks the caller before it
	// looks at the key.
	decided := IsFinalRefusal(err) && !Refused(err, InvalidUser)
	if err == nil || decided || !a.unknown {
		return err
	}
	return fmt.Errorf("%w; %w", err, ErrUnknownOutcome)
}
