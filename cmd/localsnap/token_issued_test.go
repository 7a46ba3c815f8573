package main

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestEndedAccessNamesTheTokensThatRemain(t *testing.T) {
	tier.Full(t)
	anonymous, _ := apitest.Cluster(t)
	// create returns the secret of a new token, and the part of its hash that the commands print.
	create := func(creator string, request client.CreateTokenRequest) (secret, hash string) {
		t.Helper()
		api := client.New(anonymous.URLs()...)
		defer api.HTTP.CloseIdleConnections()
		api.Token = creator
		secret, request.Hash = client.NewToken()
		mustSucceed(t, api.CreateToken(t.Context(), request))
		return secret, request.Hash[:16]
	}

	boss, _ := create("", client.CreateTokenRequest{For: "root", Admin: true})
	tokenFile := filepath.Join(t.TempDir(), "token")
	mustSucceed(t, os.WriteFile(tokenFile, []byte(boss), 0o600))
	run := func(code int, command string) string {
		t.Helper()
		var output strings.Builder
		args := append(strings.Fields(command), "--servers", anonymous.URLs()[0], "--token-file", tokenFile)
		if got := execute(t.Context(), args, &output, &output); got != code {
			t.Fatalf("%s: exit code %d, want %d: %s", command, got, code, &output)
		}
		return output.String()
	}

	for _, command := range []string{"token revoke HASH", "user disable cloud"} {
		manager, hash := create(boss, client.CreateTokenRequest{For: "cloud", ForUsers: "t-*"})
		_, issued := create(manager, client.CreateTokenRequest{For: "t-a"})
		command = strings.Replace(command, "HASH", hash, 1)

		if output := run(1, command); !strings.Contains(output, issued) || !strings.Contains(output, command+" --with-issued") {
			t.Errorf("%s names neither the issued token nor the next step: %s", command, output)
		}
		api := client.New(anonymous.URLs()...)
		api.Token = manager
		if _, err := api.GetCaller(t.Context(), client.CallerRequest{}); !client.Refused(err, client.InvalidUser) {
			t.Errorf("after %s, the manager gets %v", command, err)
		}
		api.HTTP.CloseIdleConnections()

		run(0, command+" --keep-issued")
		run(1, command)
		run(0, command+" --with-issued")
		if list := run(0, "token list"); strings.Contains(list, issued) {
			t.Errorf("%s --with-issued has left the token: %s", command, list)
		}
	}

	// The command is killed after its first revocation. The manager has also rotated its token before.
	former, formerHash := create(boss, client.CreateTokenRequest{For: "agency", ForUsers: "a-*"})
	_, ofFormer := create(former, client.CreateTokenRequest{For: "a-1"})
	run(0, "token revoke --keep-issued "+formerHash)
	manager, _ := create(boss, client.CreateTokenRequest{For: "agency", ForUsers: "a-*"})
	_, first := create(manager, client.CreateTokenRequest{For: "a-2"})
	_, second := create(manager, client.CreateTokenRequest{For: "a-3"})

	ctx, kill := context.WithCancel(t.Context())
	defer kill()
	server, err := url.Parse(anonymous.URLs()[0])
	mustSucceed(t, err)
	proxy := httputil.NewSingleHostReverseProxy(server)
	proxy.ModifyResponse = func(r *http.Response) error {
		if r.Request.FormValue("Action") == "RevokeToken" {
			kill()
		}
		return nil
	}
	front := httptest.NewServer(proxy)
	defer front.Close()
	if execute(ctx, []string{"user", "disable", "agency", "--with-issued", "--servers", front.URL, "--token-file", tokenFile}, io.Discard, io.Discard) == 0 {
		t.Error("the killed command has succeeded")
	}

	if output := run(1, "user disable agency"); strings.Contains(output, first) == strings.Contains(output, second) {
		t.Errorf("the repeat must name the one token that remains: %s", output)
	}
	advice := "token revoke " + formerHash + " --with-issued"
	if output := run(0, "user disable agency --with-issued"); !strings.Contains(output, advice) {
		t.Errorf("the command does not name the manager's former token: %s", output)
	}
	run(0, advice)
	for _, issued := range []string{ofFormer, first, second} {
		if list := run(0, "token list"); strings.Contains(list, issued) {
			t.Errorf("token %s remains: %s", issued, list)
		}
	}

	for _, command := range []string{"token revoke HASH", "user disable deputy"} {
		_, older := create(boss, client.CreateTokenRequest{For: "ann"})
		deputy, hash := create(boss, client.CreateTokenRequest{For: "deputy", Admin: true})
		_, younger := create(deputy, client.CreateTokenRequest{For: "eve", Admin: true})
		if output := run(0, strings.Replace(command, "HASH", hash, 1)); !strings.Contains(output, younger) || strings.Contains(output, older) {
			t.Errorf("%s must name only the younger token: %s", command, output)
		}
	}
}
