package main

import (
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
)

// A service keeps its client for months, while the operator replaces the token in its file.
func TestTokenFileIsReadAgain(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		code := "-7"
		if r.Header.Get("Authorization") == "Bearer new" {
			code = "0"
		}
		io.WriteString(w, `{"Code": "`+code+`", "Message": "-"}`)
	}))
	defer server.Close()
	var at address.Server
	if err := at.UnmarshalText([]byte(server.Listener.Addr().String())); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "token")
	write := func(token string) {
		if err := os.WriteFile(file, []byte(token+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("old")
	api, _, err := credentials{TokenFile: file}.client([]address.Server{at}, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := api.GetCaller(t.Context(), client.CallerRequest{}); !client.Refused(err, client.InvalidUser) {
		t.Errorf("with the old token: %v", err)
	}
	write("new")
	if _, err := api.GetCaller(t.Context(), client.CallerRequest{}); err != nil {
		t.Errorf("with the new token: %v", err)
	}
}

// A balancer ends TLS, so the servers see no credential. Only a caller with a certificate needs to learn that.
func TestCertificateThroughABalancer(t *testing.T) {
	t.Parallel()
	ca, balancerDir, userDir, onlyCA := filepath.Join(t.TempDir(), "ca"), t.TempDir(), t.TempDir(), t.TempDir()
	mustSucceed(t, identity.NewAuthority(ca, 2*testDay))
	mustSucceed(t, identity.Issue(ca, balancerDir, identity.Holder{Name: "lb", Roles: []identity.Role{identity.Balancer}}, []string{"127.0.0.1"}, testDay))
	mustSucceed(t, identity.Issue(ca, userDir, identity.Holder{Name: "ann", Roles: []identity.Role{identity.User}}, nil, testDay))
	mustSucceed(t, os.Link(filepath.Join(userDir, client.LoginCAFile), filepath.Join(onlyCA, client.LoginCAFile)))

	id, err := identity.Open(balancerDir, slog.New(slog.DiscardHandler))
	mustSucceed(t, err)
	balancer := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `{"Code":"-7","Message":"Invalid user.","Detail":"authentication required: use a credential"}`)
	}))
	balancer.TLS = id.Meet()
	balancer.StartTLS()
	defer balancer.Close()

	for dir, advised := range map[string]bool{userDir: true, onlyCA: false} {
		err := run(t.Context(), []string{"volume", "list", "--servers", balancer.Listener.Addr().String(), "--tls", dir}, io.Discard, io.Discard)
		if !client.Refused(err, client.InvalidUser) || strings.Contains(err.Error(), "so use a token") != advised {
			t.Errorf("with a certificate: %v; the error is: %v", advised, err)
		}
	}
}
