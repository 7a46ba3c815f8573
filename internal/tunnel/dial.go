package tunnel

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptrace"
	"strings"
	"sync/atomic"
	"time"

	"github.com/coder/websocket"
)

// dialTimeout bounds the attempt with one server. It exceeds the time for which that server waits for a leader.
const dialTimeout = 7 * time.Second

// A Dialer opens tunnels to a cluster. Its fields are those of the API's client. It is safe for concurrent use.
type Dialer struct {
	HTTP        *http.Client
	Servers     []string // base URLs
	Token       string
	ReloadToken func() (string, error) // optional; its result replaces Token

	attempts atomic.Uint64
}

// A Refusal is a reply that another attempt would get too, for example because the token is revoked.
type Refusal struct {
	Server string
	Status int // of HTTP
	Detail string
}

func (r *Refusal) Error() string { return r.Server + " refuses access to data: " + r.Detail }

// Permanent tells nbd.Client that the server is not just unavailable.
func (*Refusal) Permanent() {}

// Dial tries each server at most once. It begins after the server of the previous call, which may have failed since.
// Unless the error is a [*Refusal], a later call may succeed. ctx does not affect the returned connection.
func (d *Dialer) Dial(ctx context.Context) (conn net.Conn, err error) {
	if len(d.Servers) == 0 {
		return nil, errors.New("the client has no server address")
	}

	for range d.Servers {
		next := (d.attempts.Add(1) - 1) % uint64(len(d.Servers))
		conn, err = d.dialServer(ctx, d.Servers[next])

		_, refused := errors.AsType[*Refusal](err)
		retryable := err != nil && !refused
		if !retryable || ctx.Err() != nil {
			break
		}
	}
	return conn, err
}

func (d *Dialer) dialServer(ctx context.Context, server string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()

	header := make(http.Header)
	if token := d.token(); token != "" {
		header.Set("Authorization", "Bearer "+token)
	}
	u := &upgrader{transport: d.HTTP.Transport}
	if u.transport == nil {
		u.transport = http.DefaultTransport
	}
	noRedirects := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }

	ws, reply, err := websocket.Dial(ctx, server+Path, &websocket.DialOptions{
		HTTPClient:     &http.Client{Transport: u, CheckRedirect: noRedirects},
		HTTPHeader:     header,
		OnPingReceived: func(context.Context, []byte) bool { return u.link.hasRoom() },
	})
	switch {
	case errors.Is(err, websocket.ErrBadStatus):
		return nil, explain(server, reply)
	case err != nil:
		return nil, err
	}
	return newConn(ws, u.link, nil), nil
}

func (d *Dialer) token() string {
	if d.ReloadToken == nil {
		return d.Token
	}

	token, err := d.ReloadToken()
	if err != nil { // the file may be gone, while its token is still valid
		return d.Token
	}
	return cmp.Or(token, d.Token)
}

// explain returns the error for a reply that has not opened a tunnel.
func explain(server string, reply *http.Response) error {
	var body struct{ Detail string }
	_ = json.NewDecoder(reply.Body).Decode(&body) // balancers and older servers send other formats

	server = strings.TrimPrefix(server, "http://") // that scheme would mislead if the HTTP client's dialer adds TLS
	status := reply.StatusCode
	overloaded := status == http.StatusRequestTimeout || status == http.StatusTooManyRequests
	if overloaded || status >= http.StatusInternalServerError {
		return fmt.Errorf("%s: %s", server, cmp.Or(body.Detail, http.StatusText(status)))
	}

	noRoute := fmt.Sprintf("HTTP status %d: the metadata servers must run version 0.9.0 or later, and a load balancer must pass WebSockets", status)
	return &Refusal{Server: server, Status: status, Detail: cmp.Or(body.Detail, noRoute)}
}

// An upgrader sends one request. If the server switches protocols, the upgrader gives the WebSocket library a link
// instead of the request's connection.
type upgrader struct {
	transport http.RoundTripper
	link      *link
}

func (u *upgrader) RoundTrip(r *http.Request) (*http.Response, error) {
	var conn net.Conn
	trace := &httptrace.ClientTrace{GotConn: func(got httptrace.GotConnInfo) { conn = got.Conn }}
	reply, err := u.transport.RoundTrip(r.WithContext(httptrace.WithClientTrace(r.Context(), trace)))
	if err != nil || reply.StatusCode != http.StatusSwitchingProtocols {
		return reply, err
	}
	if conn == nil {
		reply.Body.Close()
		return nil, errors.New("the HTTP client hides its connections: base it on an http.Transport")
	}

	u.link = newLink(conn, reply.Body)
	reply.Body = u.link
	return reply, nil
}
