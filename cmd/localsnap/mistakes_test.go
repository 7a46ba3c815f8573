package main

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/node/login"
)

func TestErrorsOmitInvitations(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	text := login.Invitation{Servers: []string{"127.0.0.1:1"}, Token: strings.Repeat("secret", 30)}.Text()
	head, middle, tail := text[:80], text[80:160], text[160:]
	for _, args := range [][]string{
		{"login", head, middle, tail},
		{"login", text[5:]},
		{"login", middle},
		{"login", "> " + head + "\n> " + middle},
		{"login", "--json", middle, tail[:12]},
		{head, middle},
		{"status", "--token-file", head + " " + middle},
	} {
		var out strings.Builder
		if execute(t.Context(), args, &out, &out) == 0 {
			t.Errorf("%q has succeeded", args)
		}
		for i := len(login.Prefix); i+10 <= len(text); i++ {
			if strings.Contains(out.String(), text[i:i+10]) {
				t.Errorf("%q prints a part of the invitation: %s", args, &out)
				break
			}
		}
	}
}

func TestBareCommands(t *testing.T) {
	t.Parallel()
	for command, want := range map[string]string{"upgrade": "Did you mean:\n  localsnap cluster restart\nSee", "node": "maintenance"} {
		var out strings.Builder
		execute(t.Context(), []string{command}, &out, &out)
		if !strings.Contains(out.String(), want) {
			t.Errorf("%s prints %s", command, &out)
		}
	}
}

func TestNoAdviceOfUsedFlags(t *testing.T) {
	t.Parallel()
	var err error = credentialsError{&client.Error{Code: client.InvalidUser, Detail: "/v belongs to another user"}}
	if advised := advise(err, "/v"); !errors.Is(err, advised) {
		t.Errorf("got %v", advised)
	}
}

func TestSecondLogin(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `{"Code": "0", "Message": "-", "User": "ann"}`)
	}))
	defer server.Close()
	at := server.Listener.Addr().String()
	for i, token := range []string{"first", "second"} {
		var out strings.Builder
		code := execute(t.Context(), []string{"login", login.Invitation{Servers: []string{at}, Token: token}.Text()}, &out, &out)
		if replaces := strings.Contains(out.String(), "replaces your login to "+at); code != 0 || replaces != (i == 1) {
			t.Errorf("login %d: %s", i+1, &out)
		}
	}
}
