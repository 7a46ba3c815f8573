package tunnel

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coder/websocket"

	"github.com/localsnap/localsnap/api/retry"
)

// dialTimeout bounds the attempt with one server. It exceeds the time for which that server waits for a leader.
const dialTimeout = 7 * time.Second

// corruptHeader tells a server how many tunnels the client has found corrupt since its last report, up to 255. Clients
// have no metrics, and cannot report on the corrupt tunnel itself.
const corruptHeader = "Localsnap-Corrupt-Streams"

// A Dialer opens tunnels to a cluster. Its fields are those of the API's client. It is safe for concurrent use.
type Dialer struct {
	HTTP        *http.Client
	Servers     []string // base URLs
	Token       string
	ReloadToken func() (string, error) // optional; its result replaces Token
	Log         *slog.Logger           // nil means slog.Default()

	foreign    retry.Rule // judges the replies that are not the API's
	attempts   atomic.Uint64
	unreported atomic.Uint32 // corrupt tunnels; see corruptHeader
	warned     sync.Once     // about a tunnel without checksums
}

// NewDialer returns a Dialer for servers that have answered as the API before. It therefore waits out a load
// balancer's 404, instead of taking the address for wrong.
func NewDialer(client *http.Client, servers []string) *Dialer {
	d := &Dialer{HTTP: client, Servers: servers}
	for _, server := range servers {
		d.foreign.Answered(server)
	}
	return d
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
	corrupt := d.unreported.Swap(0)
	if corrupt > 0 {
		header.Set(corruptHeader, fmt.Sprint(min(corrupt, math.MaxUint8)))
	}

	u := &upgrader{transport: d.HTTP.Transport}
	if u.transport == nil {
		u.transport = http.DefaultTransport
	}
	noRedirects := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }

	ws, reply, err := websocket.Dial(ctx, server+Path, &websocket.DialOptions{
		HTTPClient:     &http.Client{Transport: u, CheckRedirect: noRedirects},
		HTTPHeader:     header,
		Subprotocols:   []string{checkedProtocol},
		OnPingReceived: func(context.Context, []byte) bool { return u.link.hasRoom() },
	})
	if err != nil {
		d.unreported.Add(corrupt)
	}
	switch {
	case errors.Is(err, websocket.ErrBadStatus):
		return nil, d.explain(server, reply)
	case err != nil:
		return nil, err
	}

	d.foreign.Answered(server)
	return d.addChecks(newConn(ws, u.link, nil), server), nil
}

// addChecks returns the checked stream on a new tunnel, or the tunnel itself if the server has not selected checksums.
func (d *Dialer) addChecks(plain *conn, server string) net.Conn {
	log := cmp.Or(d.Log, slog.Default())
	if plain.ws.Subprotocol() != checkedProtocol {
		d.warned.Do(func() {
			log.Warn("the data stream has no checksums: let the load balancer pass the header Sec-WebSocket-Protocol", "server", server)
		})
		return plain
	}

	return newCheckedConn(plain, func(err error) {
		d.unreported.Add(1)
		log.Warn("closed a corrupted data stream; its requests are repeated", "server", server, "err", err)
	})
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
func (d *Dialer) explain(server string, reply *http.Response) error {
	var body struct{ Code, Detail string }
	_ = json.NewDecoder(reply.Body).Decode(&body) // balancers send other formats

	status := reply.StatusCode
	retryable := retry.IsTransient(status)
	if fromAPI := body.Code != ""; !fromAPI {
		retryable = d.foreign.Retries(server, status)
	}
	if retryable {
		return fmt.Errorf("%s: %s", server, cmp.Or(body.Detail, http.StatusText(status)))
	}

	noRoute := fmt.Sprintf("HTTP status %d: a load balancer must pass WebSockets", status)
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
