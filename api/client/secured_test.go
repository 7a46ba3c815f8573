package client

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// The client sends its certificate and token to a TLS server.
func TestSecuredServer(t *testing.T) {
	t.Parallel()
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if len(r.TLS.PeerCertificates) != 1 || r.Header.Get("Authorization") != "Bearer secret" {
			t.Errorf("%d certificates, Authorization %q", len(r.TLS.PeerCertificates), r.Header.Get("Authorization"))
		}
		fmt.Fprint(w, `{"Code":"0","Message":"Exec success."}`)
	}))
	server.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert}
	server.StartTLS()
	defer server.Close()
	c := New(server.URL)
	defer c.HTTP.CloseIdleConnections()
	c.Token = "secret"
	c.HTTP.Transport.(*http.Transport).TLSClientConfig = &tls.Config{
		Certificates: server.TLS.Certificates, RootCAs: server.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs,
	}
	if err := c.CreateDir(t.Context(), CreateDirRequest{User: "ann", File: "/d"}); err != nil {
		t.Error(err)
	}
}

// A rejected certificate is not retried indefinitely, but the client does try the other
// servers.
func TestRefusedCertificates(t *testing.T) {
	t.Parallel()
	serve := func(auth tls.ClientAuthType) *httptest.Server {
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, `{"Code":"0","Message":"Exec success."}`)
		}))
		server.TLS = &tls.Config{ClientAuth: auth}
		server.StartTLS()
		t.Cleanup(server.Close)
		return server
	}
	open, closed := serve(tls.NoClientCert), serve(tls.RequireAndVerifyClientCert)
	trusting := &tls.Config{RootCAs: open.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs}
	for _, c := range []struct {
		config  *tls.Config
		servers []string
		ok      bool
	}{
		{trusting, []string{closed.URL, open.URL}, true},
		{trusting, []string{closed.URL, closed.URL}, false},
		{nil, []string{open.URL}, false},
	} {
		client := New(c.servers...)
		client.HTTP.Transport.(*http.Transport).TLSClientConfig = c.config
		err := client.CreateDir(t.Context(), CreateDirRequest{User: "ann", File: "/d"})
		if (err == nil) != c.ok || err != nil && !strings.Contains(err.Error(), "certificate") {
			t.Errorf("%v: %v", c.servers, err)
		}
		client.HTTP.CloseIdleConnections()
	}
}

// Plain HTTP to a TLS port gives a helpful error.
func TestPlainToASecuredServer(t *testing.T) {
	t.Parallel()
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()
	c := New(server.Listener.Addr().String())
	defer c.HTTP.CloseIdleConnections()
	_, err := c.ListFile(t.Context(), ListFileRequest{})
	if err == nil || !strings.Contains(err.Error(), "requires TLS") {
		t.Errorf("got error %v", err)
	}
}

// An address without a scheme gets TLS if that is configured. Otherwise a token reaches only this machine.
func TestAddressWithoutAScheme(t *testing.T) {
	t.Parallel()
	answer := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"Code":"0","Message":"Exec success.","Leadership":"any"}`)
	})
	plain, secured := httptest.NewServer(answer), httptest.NewTLSServer(answer)
	defer plain.Close()
	defer secured.Close()
	trusting := secured.Client().Transport.(*http.Transport).TLSClientConfig

	for _, test := range []struct {
		servers, token string
		config         *tls.Config
		refused        bool
	}{
		{servers: "example.com:5555", token: "secret", config: trusting},
		{servers: "127.0.0.1:5555", token: "secret", config: trusting},
		{servers: "example.com:5555", token: "secret", refused: true},
		{servers: "localhost.example.com", token: "secret", refused: true},
		{servers: "127.0.0.1:5555 example.com:5555", token: "secret", refused: true},
		{servers: "http://example.com:5555", token: "secret"},
		{servers: "example.com:5555"},
		{servers: "127.0.0.2:5555 [::1]:5555 localhost", token: "secret"},
	} {
		c, server := New(strings.Fields(test.servers)...), plain
		c.Token = test.token
		transport := c.HTTP.Transport.(*http.Transport)
		if test.config != nil {
			transport.TLSClientConfig, server = test.config.Clone(), secured
		}
		transport.Proxy = nil
		transport.DialContext = func(context.Context, string, string) (net.Conn, error) {
			if test.refused {
				t.Errorf("%s: the client has connected", test.servers)
			}
			return net.Dial("tcp", server.Listener.Addr().String())
		}

		for range 2 { // the first request changes the transport's configuration
			err := c.CreateDir(t.Context(), CreateDirRequest{User: "ann", File: "/d"})
			if (err != nil) != test.refused || err != nil && !strings.Contains(err.Error(), "unencrypted") {
				t.Errorf("%s: %v", test.servers, err)
			}
		}
		if _, err := c.GetQuorum(t.Context()); (err != nil) != test.refused {
			t.Errorf("%s: GetQuorum: %v", test.servers, err)
		}
		if usesTLS := strings.HasPrefix(c.URLs()[0], "https://"); usesTLS != (test.config != nil) {
			t.Errorf("%s: data streams would use %v", test.servers, c.URLs())
		}
		c.HTTP.CloseIdleConnections()
	}
}
