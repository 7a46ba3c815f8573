package main

import (
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/login"
)

// A user who names the servers and forgets the credentials must not conclude that the cluster is down.
func TestAdviceWithoutCredentials(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())

	secured := httptest.NewUnstartedServer(http.NotFoundHandler())
	secured.Config.ErrorLog = log.New(io.Discard, "", 0)
	secured.StartTLS()
	defer secured.Close()

	closing := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	defer closing.Close()

	refusing := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `{"Code":"-7","Message":"Invalid user.","Detail":"authentication required: use a credential"}`)
	}))
	defer refusing.Close()

	// The subtests share the login, so each one but the first starts with a login to another server.
	for name, c := range map[string]struct {
		server   *httptest.Server
		advice   string
		exitCode int
	}{
		"a server with TLS":   {secured, "add --tls DIR", exitFailed},
		"a balancer with TLS": {closing, "add --tls DIR", exitUnreachable},
		"a server with token": {refusing, "--token-file", exitFailed},
	} {
		t.Run(name, func(t *testing.T) {
			address := c.server.Listener.Addr().String()
			expect := func(advice string) {
				t.Helper()
				err := run(t.Context(), []string{"volume", "create", "/disk", "1G", "--servers", address, "--timeout", "500ms"}, io.Discard, io.Discard)
				if exitCode(err) != c.exitCode || !strings.Contains(err.Error(), advice) {
					t.Errorf("got %v with exit code %d, want %q with %d", err, exitCode(err), advice, c.exitCode)
				}
			}
			expect(c.advice)

			path, err := client.LoginPath()
			mustSucceed(t, err)
			mustSucceed(t, login.Save(client.Invitation{Servers: []string{address}, Token: "secret"}, path, func(login.Saved) error { return nil }))
			expect("your login has this address")
		})
	}
}
