package api

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/access"
	"github.com/localsnap/localsnap/api/internal/actions"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/launch"
)

func TestAuthorization(t *testing.T) {
	t.Parallel()
	const (
		own     = servicePath + "?Action=ListFile&Version=1&User=ann&Dir=/"
		others  = servicePath + "?Action=ListFile&Version=1&User=bob&Dir=/"
		root    = servicePath + "?Action=ListFile&Version=1&User=root&Dir=/"
		twice   = servicePath + "?Action=ListFile&Version=1&User=ann&Dir=/&User=bob"
		allOf   = servicePath + "?Action=GetFileSnapshotList&Version=1"
		machine = servicePath + "?Action=ListChunkservers&Version=1&User=ann"
	)
	anything := []string{own, others, root, twice, allOf, machine}
	w := newWorld(t, func(*fsm.Settings) {})
	plain := (&Server{Metadata: w}).service(nil)
	ca := newAuthority(t)
	with := func(role identity.Role, name string) *tls.ConnectionState { return ca.shown(t, role, name) }
	secured := (&Server{Metadata: w, Identity: ca.server(t)}).service(nil)
	local := (&Server{Metadata: w}).service(nil)
	local.local = true

	check := func(who string, s *service, state *tls.ConnectionState, header http.Header, allowed ...string) {
		t.Helper()
		for _, target := range anything {
			r := httptest.NewRequest(http.MethodGet, target, nil)
			r.TLS, r.Header = state, header
			text := body(t, do(s.routes(), r))
			if ok := strings.Contains(text, `"Code":"0"`); ok != slices.Contains(allowed, target) || !ok && !strings.Contains(text, `"Code":"-7"`) {
				t.Errorf("%s asks for %s: %s", who, target, text)
			}
			if strings.Contains(text, "secret") {
				t.Errorf("%s received a token's secret: %s", who, text)
			}
		}
	}
	token := func(secret string) http.Header { return http.Header{"Authorization": {"Bearer " + secret}} }
	basic := func(secret string) http.Header {
		r := httptest.NewRequest(http.MethodGet, "/", nil)
		r.SetBasicAuth("ann", secret)
		return r.Header
	}
	forged := http.Header{headerCaller: {"admin root"}, headerForwarded: {"1s"}}

	check("an anonymous caller, without authentication", plain, nil, nil, anything...)
	check("a stranger", secured, &tls.ConnectionState{}, nil)
	check("a user's certificate", secured, with(identity.User, "ann"), nil, own)
	check("a user who would be another's server", secured, with(identity.User, "ann"), forged, own)
	check("the certificate of a gateway", secured, with(identity.Gateway, "ann"), nil)
	check("another authority's certificate", secured, newAuthority(t).shown(t, identity.Admin, "eve"), nil)
	check("an administrator's certificate", secured, with(identity.Admin, "eve"), nil, anything...)
	check("a server that names no caller", secured, with(identity.Server, "s1"), nil)
	check("a server that speaks for a user", secured, with(identity.Server, "s1"), http.Header{headerCaller: {"user ann"}}, own)
	check("a server that speaks for an administrator", secured, with(identity.Server, "s1"), forged, anything...)

	for secret, admin := range map[string]bool{"ann's secret": false, "eve's secret": true} {
		user, _, _ := strings.Cut(secret, "'")
		w.must(t, fsm.CreateToken{Token: fsm.Token{Hash: sha256.Sum256([]byte(secret)), User: user, Admin: admin}})
	}
	check("an anonymous caller, where tokens are needed", plain, nil, nil)
	check("who says what another server would", plain, nil, forged)
	check("a user's token", plain, nil, token("ann's secret"), own)
	check("a user's token, in small letters", plain, nil, http.Header{"Authorization": {"bearer  ann's secret"}}, own)
	check("a user's token as a password", plain, nil, basic("ann's secret"), own)
	check("an unknown password", plain, nil, basic("ann"))
	check("an administrator's token", plain, nil, token("eve's secret"), anything...)
	check("an unknown token", plain, nil, token("bob's secret"))
	check("the hash for the token", plain, nil, token(fsm.TokenHash(sha256.Sum256([]byte("eve's secret"))).String()))
	check("a user's token by way of a balancer", secured, with(identity.Admin, "balancer"), token("ann's secret"), own)
	check("the admin socket", local, nil, nil, anything...)
	w.must(t, fsm.RevokeToken{Hash: sha256.Sum256([]byte("ann's secret"))})
	check("a revoked token", plain, nil, token("ann's secret"))
	w.must(t, fsm.RevokeToken{Hash: sha256.Sum256([]byte("eve's secret"))})
	check("an anonymous caller, when all tokens are revoked", plain, nil, nil)
}

// Callers that have only a secret learn whose it is, and so do all others.
func TestGetCaller(t *testing.T) {
	t.Parallel()
	w, ca := newWorld(t, func(*fsm.Settings) {}), newAuthority(t)
	w.must(t, fsm.CreateToken{Token: fsm.Token{Hash: sha256.Sum256([]byte("secret")), User: "ann"}})
	secured := (&Server{Metadata: w, Identity: ca.server(t)}).service(nil)
	ann := ca.shown(t, identity.User, "ann")
	for _, c := range []struct {
		state *tls.ConnectionState
		token string
		want  string
	}{
		{&tls.ConnectionState{}, "secret", `"User":"ann","Admin":false`},
		{ca.shown(t, identity.Admin, "eve"), "secret", `"User":"ann","Admin":false`},
		{ann, "", `"User":"ann","Admin":false`},
		{ca.shown(t, identity.Admin, "eve"), "", `"User":"eve","Admin":true`},
		{&tls.ConnectionState{}, "", `"Code":"-7"`},
		{ann, "another", `"Code":"-7"`},
	} {
		r := httptest.NewRequest(http.MethodGet, servicePath+"?Action=GetCaller&Version=1.5", nil)
		r.TLS = c.state
		if c.token != "" {
			r.Header.Set("Authorization", "Bearer "+c.token)
		}
		if text := body(t, do(secured.routes(), r)); !strings.Contains(text, c.want) {
			t.Errorf("with token %q: %s, want %s", c.token, text, c.want)
		}
	}
}

// A name arrives at the leader as it is in the certificate, or not at all.
func TestCallerNameSurvivesForwarding(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"ann", "ann b", "ann ", " ann", "ann\t", "ann%20", "änn", "änn\u00a0", "a\nb", "a\u0085b", " ", ""} {
		for _, admin := range []bool{false, true} {
			sent := access.Caller{User: name, Admin: admin}
			var got access.Caller
			leader := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { got = vouched(r.Header) }))
			r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, leader.URL, nil)
			if err != nil {
				t.Fatal(err)
			}
			vouch(r.Header, sent)
			reply, err := leader.Client().Do(r)
			if err != nil {
				t.Fatal(err)
			}
			reply.Body.Close()
			leader.Close()
			if got != sent {
				t.Errorf("sent %+v, got %+v", sent, got)
			}
		}
	}
}

func TestMetricsRequireCertificate(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	for _, c := range []struct {
		server *Server
		state  *tls.ConnectionState
		want   int
	}{
		{&Server{Metadata: &member{}}, nil, http.StatusOK},
		{&Server{Metadata: &member{}, Identity: ca.server(t)}, &tls.ConnectionState{}, http.StatusForbidden},
		{&Server{Metadata: &member{}, Identity: ca.server(t)}, newAuthority(t).shown(t, identity.User, "prometheus"), http.StatusForbidden},
		{&Server{Metadata: &member{}, Identity: ca.server(t)}, ca.shown(t, identity.User, "prometheus"), http.StatusOK},
	} {
		r := httptest.NewRequest(http.MethodGet, "/metrics", nil)
		r.TLS = c.state
		if got := do(c.server.Handler(), r).StatusCode; got != c.want {
			t.Errorf("%+v: %d, want %d", c.state, got, c.want)
		}
	}
}

func TestBrowsersAreRefused(t *testing.T) {
	t.Parallel()
	m := &member{}
	m.lead(made)
	h := (&Server{Metadata: m}).Handler()
	loopback, network := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}, &net.TCPAddr{IP: net.IPv4(10, 0, 0, 1)}
	for _, c := range []struct {
		name   string
		local  net.Addr
		host   string
		header http.Header
		ok     bool
	}{
		{"a program", loopback, "127.0.0.1:5555", nil, true},
		{"a program that knows names", loopback, "localhost:5555", nil, true},
		{"a program on the network", network, "storage.example:5555", nil, true},
		{"IPv6", loopback, "[::1]:5555", nil, true},
		{"a typed address", loopback, "127.0.0.1:5555", http.Header{"Sec-Fetch-Site": {"none"}}, false},
		{"an image at an address that the browser distrusts", loopback, "0.0.0.0:5555", http.Header{"Referer": {"http://evil.example/"}}, false},
		{"the same without a referrer", network, "10.0.0.1:5555", http.Header{"User-Agent": {"Mozilla/5.0 (X11; Linux x86_64) Chrome/131.0.0.0"}}, false},
		{"PowerShell 5", loopback, "127.0.0.1:5555", http.Header{"User-Agent": {"Mozilla/5.0 (Windows NT; Windows NT 10.0; en-US) WindowsPowerShell/5.1.19041"}}, true},
		{"PowerShell 7", loopback, "127.0.0.1:5555", http.Header{"User-Agent": {"Mozilla/5.0 (Linux; Debian; en-US) PowerShell/7.4.6"}}, true},
		{"the fetch of Node.js", loopback, "127.0.0.1:5555", http.Header{"User-Agent": {"node"}, "Sec-Fetch-Mode": {"cors"}}, true},
		{"an image in a page", loopback, "127.0.0.1:5555", http.Header{"Sec-Fetch-Site": {"cross-site"}}, false},
		{"a script", network, "10.0.0.1:5555", http.Header{"Origin": {"https://evil.example"}}, false},
		{"a page whose name leads here", loopback, "evil.example:5555", nil, false},
		{"the same without a port", loopback, "evil.example", nil, false},
	} {
		r := httptest.NewRequest(http.MethodGet, makeDir, nil)
		r = r.WithContext(context.WithValue(r.Context(), http.LocalAddrContextKey, c.local))
		r.Host, r.Header = c.host, c.header
		want := client.InvalidUser
		if c.ok {
			want = client.OK
		}
		t.Log(c.name)
		expect(t, body(t, do(h, r)), want, "")
	}
}

// Requests beyond the limit are refused at once, and can be repeated.
func TestRequestsAreLimited(t *testing.T) {
	t.Parallel()
	begun, finish := make(chan struct{}), make(chan struct{})
	m := &member{}
	m.lead(func(context.Context, fsm.Command) (any, error) {
		begun <- struct{}{}
		<-finish
		return fsm.Directory{}, nil
	})
	h := (&Server{Metadata: m, MaxRequests: 1}).Handler()
	first := make(chan string)
	go func() { first <- body(t, do(h, httptest.NewRequest(http.MethodGet, makeDir, nil))) }()
	<-begun
	expect(t, body(t, do(h, httptest.NewRequest(http.MethodGet, makeDir, nil))), client.Stopped, "limit of 1 requests in flight")
	close(finish)
	expect(t, <-first, client.OK, "")
}

func TestBodiesAreLimited(t *testing.T) {
	t.Parallel()
	m := &member{}
	m.lead(made)
	h := (&Server{Metadata: m}).Handler()
	for size, want := range map[int]client.Code{maxBody: client.OK, maxBody + 1: client.BadRequest} {
		r := httptest.NewRequest(http.MethodPost, curveChange, strings.NewReader(strings.Repeat("x", size)))
		expect(t, body(t, do(h, r)), want, "")
	}
}

// A rejection ends with its cause, although the client keeps its connection open.
func TestRejectionEndsWithItsCause(t *testing.T) {
	t.Parallel()
	ca, log := newAuthority(t), slog.New(slog.DiscardHandler)
	serverDir, adminDir := ca.issue(t, identity.Server, "s"), ca.issue(t, identity.Admin, "eve")
	server, serverErr := identity.Open(serverDir, log)
	admin, adminErr := identity.Open(adminDir, log)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err := errors.Join(serverErr, adminErr, err); err != nil {
		t.Fatal(err)
	}
	api := &Server{Metadata: newWorld(t, func(*fsm.Settings) {}), Identity: server}
	launch.Run(t, func(ctx context.Context) error { return api.Run(ctx, l) })
	c := client.New(l.Addr().String())
	c.HTTP = newPeers(admin, nil)
	defer c.HTTP.CloseIdleConnections()
	expect := func(accepted bool, when string) {
		t.Helper()
		if _, err := c.GetCaller(t.Context(), client.CallerRequest{}); (err == nil) != accepted {
			t.Fatalf("%s: got %v", when, err)
		}
	}
	revoke := func(serial string) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(serverDir, "revoked"), []byte(serial), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	serial := admin.Certificate().SerialNumber.Text(16)
	revoke(serial)
	expect(false, "while it is revoked")
	revoke("")
	expect(true, "after the server was corrected")

	expect(true, "on a connection that stays open")
	revoke(serial)
	expect(false, "on the connection that was open")
	expect(false, "while it is revoked again")
	renewed := ca.issue(t, identity.Admin, "eve")
	if err := errors.Join(os.RemoveAll(adminDir), os.Symlink(renewed, adminDir)); err != nil {
		t.Fatal(err)
	}
	expect(false, "on the old connection")
	expect(true, "after the client has renewed its certificate")
}

// The roles call the API through this transport.
func TestSpeakerUsesNoProxy(t *testing.T) {
	t.Parallel()
	if transport := Speak("m1", nil).(speaker).RoundTripper.(*http.Transport); transport.Proxy != nil {
		t.Error("the transport has a proxy")
	}
}

// A query from the address bar changes nothing, so it is served.
func TestBrowsersMayQuery(t *testing.T) {
	t.Parallel()
	for _, action := range actions.All() {
		r := httptest.NewRequest(http.MethodGet, servicePath, nil)
		r.Header = http.Header{"Sec-Fetch-Site": {"none"}, "User-Agent": {"Mozilla/5.0"}}
		if err := admit(r); err != nil {
			t.Fatal(err)
		}
		if err := checkBrowser(r, action); (err == nil) != action.ReadOnly {
			t.Errorf("%s: %v", action.Name, err)
		}
	}
}
