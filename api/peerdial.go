package api

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync"
	"sync/atomic"
	"time"

	"github.com/localsnap/localsnap/internal/sleep"
)

// A server waits connectSteps times connectStep for a TCP connection to another server. It counts steps, so that a
// stall of its own process costs only one.
const (
	connectSteps = 4
	connectStep  = 250 * time.Millisecond
)

// errNoConnection means that the other machine has neither accepted nor refused a TCP connection in time.
var errNoConnection = errors.New("no TCP connection within a second")

// dialPeer calls dial, and ends it early if it gets no TCP connection. A machine's kernel accepts a connection even
// while its server is stalled. The TLS handshake needs that server, so it has the longer timeout of package identity.
// An abandoned handshake would only make a starved server repeat its work.
func dialPeer(ctx context.Context, dial func(context.Context, string) (net.Conn, error), address string) (net.Conn, error) {
	var connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{ConnectDone: func(_, _ string, err error) {
		if err == nil {
			connected.Store(true)
		}
	}})

	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watcher.Go(func() {
		for range connectSteps {
			_ = sleep.For(ctx, connectStep) // ends with the dial
		}
		if !connected.Load() {
			cancel(errNoConnection)
		}
	})

	conn, err := dial(ctx, address)
	if err != nil && errors.Is(context.Cause(ctx), errNoConnection) {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: errNoConnection}
	}
	return conn, err
}

// traceConnection returns a copy of a request, and a function that reports whether the copy still waits for its first
// connection. Until then, no byte of it has been sent.
func traceConnection(request *http.Request) (_ *http.Request, isConnecting func() bool) {
	var wanted, got atomic.Bool
	ctx := httptrace.WithClientTrace(request.Context(), &httptrace.ClientTrace{
		GetConn: func(string) { wanted.Store(true) },
		GotConn: func(httptrace.GotConnInfo) { got.Store(true) },
	})
	return request.WithContext(ctx), func() bool { return wanted.Load() && !got.Load() }
}
