package main

import (
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cmd/internal/login"
	"github.com/localsnap/localsnap/cmd/internal/login/transport"
)

func endpointsOf(t *testing.T, texts ...string) []login.Endpoint {
	endpoints := make([]login.Endpoint, len(texts))
	for i, text := range texts {
		if err := endpoints[i].UnmarshalText([]byte(text)); err != nil {
			t.Fatal(err)
		}
	}
	return endpoints
}

func TestOnlyHTTPSAddressesUseTheProxy(t *testing.T) {
	t.Setenv("HTTPS_PROXY", "proxy.test:3128")
	a := &access{Endpoints: endpointsOf(t, "https://a.test:5555", "b.test:5555"), err: io.Discard}
	if _, err := a.connect(); err != nil {
		t.Fatal(err)
	}

	for address, want := range map[string]string{"a.test:5555": "proxy.test:3128", "b.test:5555": "", "c.test:5555": ""} {
		if got := a.proxy(address).URL; got != want {
			t.Errorf("%s has the proxy %q", address, got)
		}
	}
}

func TestOwnClusterUsesNoProxy(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("LOCALSNAP_CONFIG_DIR", dir)
	t.Setenv("LOCALSNAP_DATA_DIR", dir)
	t.Setenv("HTTPS_PROXY", "proxy.test:3128")

	config := "LOCALSNAP_NODE=--id=app --address=10.0.0.9 --role=gateway --tls=/tls --servers=configured.test:5555\n"
	err := errors.Join(
		os.WriteFile(filepath.Join(dir, "node.conf"), []byte(config), 0o600),
		os.Mkdir(filepath.Join(dir, "node"), 0o700),
		os.WriteFile(filepath.Join(dir, "node", "servers"), []byte("learned.test:5555\n"), 0o600))
	if err != nil {
		t.Fatal(err)
	}

	a := &access{Endpoints: endpointsOf(t, "https://configured.test:5555", "https://learned.test:5555", "https://other.test:5555"), err: io.Discard}
	if _, err := a.connect(); err != nil {
		t.Fatal(err)
	}
	for address, want := range map[string]string{"configured.test:5555": "", "learned.test:5555": "", "other.test:5555": "proxy.test:3128"} {
		if got := a.proxy(address).URL; got != want {
			t.Errorf("%s has the proxy %q", address, got)
		}
	}
}

// A loopback address bypasses every proxy, so the test checks whether the client asks for one at all.
func TestRolesUseNoProxy(t *testing.T) {
	t.Parallel()
	ca := filepath.Join(t.TempDir(), "ca")
	if err := identity.NewAuthority(ca, 2*testDay); err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	servers, _ := login.Addresses(endpointsOf(t, "https://"+server.Listener.Addr().String()))

	for role, want := range map[identity.Role]bool{identity.User: true, identity.Server: false, identity.Chunkserver: false, identity.Gateway: false} {
		dir := t.TempDir()
		if err := identity.Issue(ca, dir, identity.Holder{Name: "m", Roles: []identity.Role{role}}, []string{"127.0.0.1"}, testDay); err != nil {
			t.Fatal(err)
		}

		var asked atomic.Bool
		proxy := func(string) transport.Proxy {
			asked.Store(true)
			return transport.Proxy{}
		}
		api, _, err := credentials{TLS: dir, https: true, proxy: proxy}.client(servers, io.Discard)
		if err != nil {
			t.Fatal(err)
		}

		if _, err := api.HTTP.Get(api.URLs()[0]); err == nil {
			t.Fatal("the client has accepted a server without TLS")
		}
		if asked.Load() != want {
			t.Errorf("a client with the role %s asks for a proxy: %v", role, asked.Load())
		}
	}
}

func TestClientChecksTheServersRole(t *testing.T) {
	t.Parallel()
	ca := filepath.Join(t.TempDir(), "ca")
	if err := identity.NewAuthority(ca, 2*testDay); err != nil {
		t.Fatal(err)
	}

	for role, admitted := range map[identity.Role]bool{identity.Server: true, identity.Balancer: true, identity.Gateway: false} {
		dir := t.TempDir()
		if err := identity.Issue(ca, dir, identity.Holder{Name: "m", Roles: []identity.Role{role}}, []string{"127.0.0.1"}, testDay); err != nil {
			t.Fatal(err)
		}
		id, err := identity.Open(dir, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		server := httptest.NewUnstartedServer(http.NotFoundHandler())
		server.TLS = id.Meet()
		server.StartTLS()
		defer server.Close()

		a := &access{Endpoints: endpointsOf(t, server.Listener.Addr().String()), credentials: credentials{TLS: dir}, err: io.Discard}
		if _, err := a.connect(); err != nil {
			t.Fatal(err)
		}
		reply, err := a.api.HTTP.Get(a.api.URLs()[0])
		if err == nil {
			reply.Body.Close()
		}
		if admitted != (err == nil) || !admitted && !strings.Contains(err.Error(), `"https://`) {
			t.Errorf("a peer with the role %s: %v", role, err)
		}
	}
}
