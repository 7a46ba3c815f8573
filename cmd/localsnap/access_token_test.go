package main

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/setup"
)

// outputOf runs a command, and returns all that it prints.
func outputOf(t *testing.T, args ...string) string {
	var out strings.Builder
	execute(t.Context(), args, &out, &out)
	return out.String()
}

func TestTokenVariable(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, `{"Code": "-7", "Message": "-", "Detail": "got `+r.Header.Get("Authorization")+`."}`)
	}))
	defer server.Close()
	file := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(file, []byte("of-file"), 0o600); err != nil {
		t.Fatal(err)
	}
	defer func(take func() string) { takeTokenVariable = take }(takeTokenVariable)
	takeTokenVariable = func() string { return "of-variable\n" }

	check := func(want string, flags ...string) {
		t.Helper()
		if got := outputOf(t, append([]string{"volume", "list", "--servers", server.URL}, flags...)...); !strings.Contains(got, want) {
			t.Errorf("with %v, want %q: %s", flags, want, got)
		}
	}
	check("got Bearer of-variable.")
	check("LOCALSNAP_TOKEN: the token would be sent to m1.test:5555 unencrypted", "--servers", "m1.test:5555")
	check("got Bearer of-file.", "--token-file", file)
	t.Setenv(tokenFileVariable, file)
	check("both LOCALSNAP_TOKEN and LOCALSNAP_TOKEN_FILE are set")
	check("got Bearer of-file.", "--token-file", file)
}

func TestTokenVariableDisablesTheLogin(t *testing.T) {
	home := t.TempDir()
	t.Setenv("XDG_CONFIG_HOME", home)
	dir := filepath.Join(home, "localsnap", "login")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "servers"), []byte("https://disks.test"), 0o600); err != nil {
		t.Fatal(err)
	}

	for token, wantServers := range map[string]int{"": 1, "secret": 0} {
		a := &access{credentials: credentials{variableToken: token}}
		a.useSavedLogin(setup.Dirs{ConfigDir: home, DataDir: home})
		if len(a.Servers) != wantServers {
			t.Errorf("with the token %q, the servers are %v", token, a.Servers)
		}
	}
}

func TestTokenAsFileNameIsNotPrinted(t *testing.T) {
	generated, _ := client.NewToken()
	for _, token := range []string{generated, "Zm9v+mFy/mJhemZvb2Jhcg=="} {
		for _, args := range [][]string{
			{"volume", "list", "--token-file", token},
			{"list", "volume", "--token-file=" + token},
			{"doctor", "--token-file", token},
		} {
			if got := outputOf(t, append(args, "--servers", "127.0.0.1:1")...); strings.Contains(got, token) || got == "" {
				t.Errorf("%v prints: %s", args[:2], got)
			}
		}
	}

	if got := outputOf(t, "volume", "list", "--servers", "127.0.0.1:1", "--token-file", "missing.token"); !strings.Contains(got, "missing.token") {
		t.Errorf("an ordinary name is hidden: %s", got)
	}
}

func TestOddTokenVariableIsNamed(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"Code": "%d", "Message": "-", "Detail": "unknown token"}`, client.InvalidUser)
	}))
	defer server.Close()
	defer func(take func() string, isSet bool) { takeTokenVariable, tokenVariableIsSet = take, isSet }(takeTokenVariable, tokenVariableIsSet)

	hints := map[string]string{"": "is set but empty", "secret\nsecret": "has several lines"}
	for _, token := range []string{`"secret"`, "'secret'", "<secret>", "“secret”", "`secret`", "{secret}", "secret\tsecret", "\ufeffsecret"} {
		hints[token] = "has quotes"
	}

	for token, want := range hints {
		takeTokenVariable, tokenVariableIsSet = func() string { return token }, true
		got := outputOf(t, "volume", "list", "--servers", server.URL)
		if showsToken := token != "" && strings.Contains(got, "secret"); showsToken || !strings.Contains(got, "LOCALSNAP_TOKEN "+want) {
			t.Errorf("%q: want %q: %s", token, want, got)
		}
	}
}
