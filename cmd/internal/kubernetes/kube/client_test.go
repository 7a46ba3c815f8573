package kube

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
)

// The tests of package evict cover the requests for each kind of object.

// serve starts an API server, and returns a client that trusts it.
func serve(t *testing.T, handler http.HandlerFunc) (*Client, *httptest.Server) {
	server := httptest.NewUnstartedServer(handler)
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, 0)
	server.StartTLS()
	t.Cleanup(server.Close)
	c := New(server.Listener.Addr().String(), t.TempDir())
	trust(t, c, server.Certificate().Raw)
	write(t, c, "token", []byte("first\n"))
	return c, server
}

func write(t *testing.T, c *Client, name string, content []byte) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(c.account, name), content, 0o600); err != nil {
		t.Fatal(err)
	}
}

func trust(t *testing.T, c *Client, certificate []byte) {
	write(t, c, "ca.crt", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate}))
}

func TestCredentialsRotate(t *testing.T) {
	t.Parallel()
	c, server := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer second" {
			w.WriteHeader(http.StatusUnauthorized)
		}
		fmt.Fprint(w, `{"message": "the token has expired"}`)
	})
	public, private, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{IsCA: true, BasicConstraintsValid: true}
	other, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	if err != nil {
		t.Fatal(err)
	}
	trust(t, c, other)
	if _, err := c.Node(t.Context(), "n"); !errors.As(err, new(*tls.CertificateVerificationError)) {
		t.Errorf("with another CA: %v", err)
	}
	trust(t, c, server.Certificate().Raw)
	if _, err := c.Node(t.Context(), "n"); !hasStatus(err, http.StatusUnauthorized) || !strings.Contains(err.Error(), "the token has expired") {
		t.Errorf("with the old token: %v", err)
	}
	write(t, c, "token", []byte("second\n"))
	if _, err := c.Node(t.Context(), "n"); err != nil {
		t.Errorf("with the new token: %v", err)
	}
}

// After a timeout the client reuses no connection, because all may lead to a dead API server.
func TestTimeoutDiscardsConnections(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var c *Client
	var idle atomic.Value // address of the connection that is idle at the timeout
	c, _ = serve(t, func(w http.ResponseWriter, r *http.Request) {
		switch filepath.Base(r.URL.Path) {
		case "hangs":
			if _, err := c.Node(t.Context(), "meanwhile"); err != nil {
				t.Error(err)
			}
			cancel()
			<-r.Context().Done()
		case "meanwhile":
			idle.Store(r.RemoteAddr)
		case "later":
			if r.RemoteAddr == idle.Load() {
				t.Error("a connection from before the timeout is reused")
			}
		}
		fmt.Fprint(w, "{}")
	})
	if _, err := c.Node(ctx, "hangs"); !errors.Is(err, context.Canceled) {
		t.Errorf("the request that hangs: %v", err)
	}
	if _, err := c.Node(t.Context(), "later"); err != nil {
		t.Error(err)
	}
}

// A reply that is not the expected table must not look like a cluster without dead nodes.
func TestUnexpectedTable(t *testing.T) {
	t.Parallel()
	for _, reply := range []string{
		`{"items": [{}]}`,
		`{"columnDefinitions": [{"name": "Name"}], "rows": [{"cells": ["n"]}]}`,
		`{"columnDefinitions": [{"name": "Name"}, {"name": "Status"}], "rows": [{"cells": ["n"]}]}`,
		`<html>`,
	} {
		c, _ := serve(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, reply) })
		if names, total, err := c.NotReadyNodes(t.Context()); err == nil {
			t.Errorf("%s: %v of %d nodes, want an error", reply, names, total)
		}
	}
}
