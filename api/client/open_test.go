package client

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"io/fs"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
)

func TestParseInvitation(t *testing.T) {
	text := Invitation{Servers: []string{"127.0.0.1:5555"}, CA: "ca", Token: "secret"}.Text()
	if i, err := ParseInvitation("\ufeff" + text[:30] + "\r\n " + text[30:] + "\r\n"); err != nil || i.Token != "secret" {
		t.Errorf("a wrapped line yields %+v, %v", i, err)
	}
	for n := range len(text) {
		if _, err := Open(text[:n]); err == nil {
			t.Errorf("the first %d bytes are accepted", n)
		}
	}
}

// An authority is a CA such as a cluster has.
type authority struct{ dir, pem string }

func newAuthority(t *testing.T) authority {
	dir := t.TempDir()
	must(t, identity.NewAuthority(dir, 24*time.Hour))
	text, err := os.ReadFile(filepath.Join(dir, LoginCAFile))
	must(t, err)
	return authority{dir, string(text)}
}

// serve starts a peer that accepts every request, and whose certificate has a role. It returns the peer's HOST:PORT too.
func (a authority) serve(t *testing.T, role identity.Role) (*peer, string) {
	dir := t.TempDir()
	must(t, identity.Issue(a.dir, dir, identity.Holder{Name: "m1", Roles: []identity.Role{role}}, []string{"127.0.0.1"}, time.Hour))
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "server-cert.pem"), filepath.Join(dir, "server-key.pem"))
	must(t, err)

	p := &peer{answers: []answer{done}}
	p.Server = httptest.NewUnstartedServer(p)
	p.TLS, p.Config.ErrorLog = &tls.Config{Certificates: []tls.Certificate{pair}}, log.New(io.Discard, "", 0)
	p.StartTLS()
	t.Cleanup(p.Close)
	return p, p.Listener.Addr().String()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// checkTrust sends a request, which must reach p with the token only if p is trusted.
func checkTrust(t *testing.T, c *Client, p *peer, trusted bool) {
	t.Helper()
	defer c.HTTP.CloseIdleConnections()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	_, err := c.GetCaller(ctx, CallerRequest{})
	if trusted {
		must(t, err)
		if got := p.requests[0].Header.Get("Authorization"); got != "Bearer secret" {
			t.Errorf("the request has the credential %q", got)
		}
		return
	}
	if err == nil || !strings.Contains(err.Error(), "TLS certificate rejected") || p.asked() > 0 {
		t.Errorf("the peer got %d requests, and the error is %v", p.asked(), err)
	}
}

func TestOpenTrustsOnlyServersAndBalancers(t *testing.T) {
	t.Parallel()
	own, other := newAuthority(t), newAuthority(t)
	for name, test := range map[string]struct {
		signer  authority
		role    identity.Role
		scheme  string
		trusted bool
	}{
		"server":                     {own, identity.Server, "", true},
		"balancer":                   {own, identity.Balancer, "https://", true},
		"gateway":                    {own, identity.Gateway, "", false},
		"gateway at an https URL":    {own, identity.Gateway, "https://", false},
		"another cluster's server":   {other, identity.Server, "", false},
		"another cluster's balancer": {other, identity.Balancer, "https://", false},
	} {
		t.Run(name, func(t *testing.T) {
			p, address := test.signer.serve(t, test.role)
			c, err := Open(Invitation{Servers: []string{test.scheme + address}, CA: own.pem, Token: "secret"}.Text())
			must(t, err)
			checkTrust(t, c, p, test.trusted)
		})
	}
}

func TestPublicCertificateNeedsNoRole(t *testing.T) {
	t.Parallel()
	public, system := newAuthority(t), x509.NewCertPool()
	system.AppendCertsFromPEM([]byte(public.pem))
	p, _ := public.serve(t, identity.Gateway)

	config, err := clusterTLS([]byte(newAuthority(t).pem), system)
	must(t, err)
	c := New(p.URL)
	c.Token, c.HTTP.Transport.(*http.Transport).TLSClientConfig = "secret", config
	checkTrust(t, c, p, true)
}

func TestOpenSelectsTheScheme(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t).pem
	for _, test := range []struct {
		invitation Invitation
		want       []string
	}{
		{Invitation{Servers: []string{"127.0.0.1:5555"}}, []string{"http://127.0.0.1:5555"}},
		{Invitation{Servers: []string{"127.0.0.1:5555"}, CA: ca}, []string{"https://127.0.0.1:5555"}},
		{Invitation{Servers: []string{"https://localhost:443", "127.0.0.2:5555"}}, []string{"https://localhost", "https://127.0.0.2:5555"}},
	} {
		test.invitation.Token = "secret"
		c, err := Open(test.invitation.Text())
		must(t, err)
		if !slices.Equal(c.URLs(), test.want) {
			t.Errorf("%v become %v, want %v", test.invitation.Servers, c.URLs(), test.want)
		}
	}

	if _, err := Open(Invitation{Servers: []string{closedPort}, CA: "text", Token: "secret"}.Text()); err == nil {
		t.Error("a CA without a certificate is accepted")
	}
}

func TestOpenLogin(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	if _, err := OpenLogin(); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("without a login: %v", err)
	}

	own := newAuthority(t)
	p, address := own.serve(t, identity.Server)
	dir, err := LoginPath()
	must(t, err)
	must(t, os.MkdirAll(dir, 0o700))
	for name, text := range map[string]string{"ca-cert.pem": own.pem, "token": "secret", "servers": address} {
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(text+"\n"), 0o600))
	}

	c, err := OpenLogin()
	must(t, err)
	checkTrust(t, c, p, true)
}
