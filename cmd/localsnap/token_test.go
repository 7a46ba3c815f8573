package main

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/cmd/role"
)

// The first token locks anonymous callers out. The command warns about that, and the way back in that
// it names works on the leader and on the followers.
func TestFirstToken(t *testing.T) {
	t.Parallel()
	d := startDev(t)
	server := d.Present()[0].String()
	run := func(code int, args ...string) (stdout, stderr string) {
		t.Helper()
		var out, errs strings.Builder
		if got := execute(t.Context(), append(args, "--servers", server), &out, &errs); got != code {
			t.Fatalf("%v: exit code %d, want %d: %s", args, got, code, &errs)
		}
		return out.String(), errs.String()
	}
	token, warning := run(0, "token", "create", "ann")
	if !strings.Contains(warning, "enables authentication permanently") || !strings.Contains(warning, "token create root --admin --socket ") {
		t.Errorf("the first token warns: %q", warning)
	}
	if _, text := run(1, "token", "create", "bob"); !strings.Contains(text, "admin.sock") {
		t.Errorf("an anonymous caller is told: %q", text)
	}
	for i, member := range d.Members() {
		socket := filepath.Join(d.Dir, fmt.Sprint("server", i+1), role.AdminSocket)
		if _, text := run(0, "token", "create", "root", "--admin", "--socket", socket); text != "" {
			t.Errorf("a later token warns: %q", text)
		}
		// A credential that is not the member's own grants nothing.
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+member.At.String()+"/SnapshotCloneService?Version=1.5&Action=ListTokens", nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Close = true
		r.Header.Set("Localsnap-Credential", "wrong "+d.Members()[0].ID)
		reply, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		text, _ := io.ReadAll(reply.Body)
		reply.Body.Close()
		if reply.StatusCode == http.StatusOK {
			t.Errorf("server %s accepts a wrong credential: %s", member.ID, text)
		}
	}

	link, _ := run(0, "token", "create", "root", "--admin", "--login", "--socket", filepath.Join(d.Dir, "server1", role.AdminSocket))
	if !regexp.MustCompile(`^http://127.0.0.1:\d+/login#[0-9a-f]{64}\n$`).MatchString(link) {
		t.Errorf("the login link is %q", link)
	}

	socket := filepath.Join(d.Dir, "server1", role.AdminSocket)
	run(2, "token", "create", "ci", "--data", "--login", "--socket", socket)
	run(0, "token", "create", "ci", "--data", "--name", "runner-7", "--socket", socket)
	if list, _ := run(0, "token", "list", "--socket", socket); strings.Count(list, " token  true ") != 1 || !strings.Contains(list, " runner-7 ") {
		t.Errorf("the list must have one data token, and its name:\n%s", list)
	}

	file := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(file, []byte(token), 0o600); err != nil {
		t.Fatal(err)
	}
	run(0, "volume", "create", "/v", "2G", "--token-file", file)
	if text, _ := run(0, "status", "--token-file", file); !strings.Contains(text, "provisioned  2.0 GiB, no quota") {
		t.Errorf("a user's status is:\n%s", text)
	}

	// Only an administrator can act as the owner of another user's volume.
	for want, create := range map[bool][]string{true: {"bob", "--admin"}, false: {"eve"}} {
		token, _ := run(0, append([]string{"token", "create", "--socket", filepath.Join(d.Dir, "server1", role.AdminSocket)}, create...)...)
		if err := os.WriteFile(file, []byte(token), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, text := run(1, "snapshot", "create", "/v@s", "--token-file", file); strings.Contains(text, "--user") != want {
			t.Errorf("%s is told: %s", create[0], text)
		}
	}
}
