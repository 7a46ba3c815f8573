package transport

import (
	"context"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/tunnel"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A site is an HTTPS server, whose certificate also names example.com.
type site struct {
	*httptest.Server
	authorities Authorities
}

func newSite(t *testing.T) site {
	s := site{httptest.NewTLSServer(http.NotFoundHandler()), Authorities{filepath.Join(t.TempDir(), "ca.pem"), t.TempDir()}}
	t.Cleanup(s.Close)
	s.trust(t)
	return s
}

func (s site) trust(t *testing.T) {
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw})
	if err := os.WriteFile(s.authorities.File, text, 0o600); err != nil {
		t.Fatal(err)
	}
}

func (s site) dialer() *dialer {
	return &dialer{Config: Config{TLS: s.authorities.TLS, ProxyTLS: s.authorities.TLS}}
}

// connecting is a proxy that passes each CONNECT of the user ann to target.
func connecting(target net.Addr, passed *atomic.Int32) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodConnect || r.Header.Get("Proxy-Authorization") != "Basic YW5uOnMzY3JldA==" {
			w.WriteHeader(http.StatusProxyAuthRequired)
			return
		}
		server, err := net.Dial("tcp", target.String())
		if err != nil {
			return
		}
		defer server.Close()
		client, _, _ := http.NewResponseController(w).Hijack()
		defer client.Close()

		passed.Add(1)
		io.WriteString(client, "HTTP/1.1 200 OK\r\n\r\n")
		go io.Copy(server, client)
		io.Copy(client, server)
	}
}

func withPassword(proxy, password string) *url.URL {
	u, _ := url.Parse(proxy)
	u.User = url.UserPassword("ann", password)
	return u
}

// unreachable is an address to which only the proxy of a test can connect.
const unreachable = "127.0.0.1:1"

func TestProxy(t *testing.T) {
	s := newSite(t)
	for _, start := range []func(http.Handler) *httptest.Server{httptest.NewServer, httptest.NewTLSServer} {
		var passed atomic.Int32
		proxy := start(connecting(s.Listener.Addr(), &passed))
		defer proxy.Close()
		d := s.dialer()
		d.Proxy = func(string) Proxy { return Proxy{URL: withPassword(proxy.URL, "s3cret").String()} }
		var verifiedHost string
		d.TLS = func(host string) *tls.Config {
			verifiedHost = host
			return s.authorities.TLS("example.com") // the name in the site's certificate
		}

		// A loopback address would bypass the proxy. This one does not, but a direct attempt still stays on this machine.
		conn, err := d.dial(t.Context(), "tcp", "0.0.0.0:1")
		if err != nil || passed.Load() != 1 {
			t.Fatalf("%s has passed %d connections: %v", proxy.URL, passed.Load(), err)
		}
		if verifiedHost != "0.0.0.0" {
			t.Errorf("the dialer verifies the host %q, not the host of the address", verifiedHost)
		}
		if below := conn.(*tls.Conn).NetConn(); reflect.TypeOf(below) != reflect.TypeOf(tunnel.BelowTLS(nil)) {
			t.Errorf("TLS runs on a %T", below)
		}
		conn.Close()
	}
}

func TestServerIsVerifiedThroughProxy(t *testing.T) {
	s := newSite(t)
	proxy := httptest.NewServer(connecting(s.Listener.Addr(), new(atomic.Int32)))
	defer proxy.Close()
	d, wrongRole := s.dialer(), errors.New("wrong role")
	d.TLS = func(host string) *tls.Config {
		config := s.authorities.TLS(host)
		config.VerifyConnection = func(tls.ConnectionState) error { return wrongRole }
		return config
	}

	if _, err := d.dialEither(t.Context(), withPassword(proxy.URL, "s3cret"), unreachable); !errors.Is(err, wrongRole) {
		t.Errorf("got %v", err)
	}
}

func TestFailedProxyIsBypassed(t *testing.T) {
	tier.Full(t)
	s := newSite(t)
	refusing := httptest.NewServer(connecting(s.Listener.Addr(), new(atomic.Int32)))
	defer refusing.Close()
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()

	for _, proxy := range []string{"http://" + unreachable, "socks5://" + unreachable, refusing.URL, "http://" + silent.Addr().String()} {
		conn, err := s.dialer().dialEither(t.Context(), withPassword(proxy, "hunter2"), s.Listener.Addr().String())
		if err != nil {
			t.Fatalf("with %s: %v", proxy, err)
		}
		conn.Close()
	}

	_, err = s.dialer().dialEither(t.Context(), withPassword(refusing.URL, "hunter2"), unreachable)
	if text := err.Error(); !strings.Contains(text, "status 407") || !strings.Contains(text, "refused") || strings.Contains(text, "hunter2") {
		t.Errorf("if both ways fail: %v", err)
	}
}

func TestProxySettings(t *testing.T) {
	for settings, want := range map[Proxy]string{
		{}:                  "direct",
		{URL: "proxy:3128"}: "proxy:3128",
		{URL: "proxy:3128", Except: ".example.com"}: "direct",
		{URL: "http://ann:123/4@proxy:3128"}:        "invalid",
		{URL: "http://ann:a#b@proxy:3128"}:          "invalid",
		{URL: "http://proxy:port"}:                  "invalid",
		{URL: "http://ann:100%@proxy"}:              "invalid",
		{URL: "my proxy:3128"}:                      "invalid",
		{URL: "ftp://proxy"}:                        "invalid",
	} {
		got := "direct"
		if proxy, err := settings.serving("disks.example.com:443"); err != nil {
			got = "invalid"
		} else if proxy != nil {
			got = proxy.Host
		}
		if got != want {
			t.Errorf("%v: got %s, want %s", settings, got, want)
		}
	}
}

func TestAuthoritiesAreReadAgain(t *testing.T) {
	s := newSite(t)
	if err := os.Remove(s.authorities.File); err != nil {
		t.Fatal(err)
	}
	client := http.Client{Transport: New(Config{TLS: s.authorities.TLS})}
	defer client.CloseIdleConnections()
	if _, err := client.Get(s.URL); !errors.As(err, new(*tls.CertificateVerificationError)) {
		t.Fatalf("without the authority: %v", err)
	}

	s.trust(t)
	reply, err := client.Get(s.URL)
	if err != nil {
		t.Fatalf("with the authority: %v", err)
	}
	reply.Body.Close()
}

// The client can then try its next server.
func TestSilentServerFailsTheDial(t *testing.T) {
	tier.Full(t)
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()

	_, err = newSite(t).dialer().dial(t.Context(), "tcp", silent.Addr().String())
	if failure, ok := errors.AsType[net.Error](err); !ok || !failure.Timeout() {
		t.Errorf("got %v", err)
	}
}

func TestSilentServerIsSkipped(t *testing.T) {
	tier.Full(t)
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	s := newSite(t)
	next := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `{"Code": "0", "Message": "Exec success."}`)
	}))
	defer next.Close()

	api := client.New(URL(silent.Addr().String()), next.URL)
	api.HTTP.Transport = New(Config{TLS: s.authorities.TLS}) // all servers of httptest have the same certificate
	defer api.HTTP.CloseIdleConnections()
	ctx, cancel := context.WithTimeout(t.Context(), 5*handshakeTimeout)
	defer cancel()

	if _, err := api.GetCaller(ctx, client.CallerRequest{}); err != nil {
		t.Error(err)
	}
}

func TestURLs(t *testing.T) {
	for address, want := range map[string]string{
		"a.example:443": "https://a.example", "a.example:8443": "https://a.example:8443",
		"[::443]:443": "https://[::443]", "[fe80::1%eth0]:5555": "https://[fe80::1%25eth0]:5555",
	} {
		if got := URL(address); got != want {
			t.Errorf("%s: got %s", address, got)
		}
	}

	if _, err := (&http.Client{Transport: New(Config{})}).Get("http://" + unreachable); !errors.Is(err, errPlainHTTP) {
		t.Errorf("an http URL: %v", err)
	}
}
