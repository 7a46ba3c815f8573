package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestManagerFindsItsTenantsVolumes(t *testing.T) {
	t.Parallel()
	server, dir := startDev(t).Present()[0].String(), t.TempDir()
	flags := []string{"--servers", server}
	run := func(code int, command string) (stdout, stderr string) {
		t.Helper()
		var out, errs strings.Builder
		if got := execute(t.Context(), append(strings.Fields(command), flags...), &out, &errs); got != code {
			t.Fatalf("%s: exit code %d, want %d: %s", command, got, code, &errs)
		}
		return out.String(), errs.String()
	}
	useToken := func(name, token string) {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(token), 0o600); err != nil {
			t.Fatal(err)
		}
		flags = []string{"--servers", server, "--token-file", path}
	}

	token, _ := run(0, "token create db --for-users dev-* --data --force")
	useToken("db", token)
	for _, command := range []string{
		"volume create /golden 1G", "snapshot create /golden@v1", "snapshot share /golden@v1 --with dev-ann",
		"clone create /golden@v1 /pr --user dev-ann --label branch --expires-in 1h", "volume create /scratch 1G --user dev-bob",
	} {
		run(0, command)
	}

	list, _ := run(0, "volume list --for-users dev-*")
	if want := regexp.MustCompile(`^PATH .* EXPIRES .*SOURCE\n/pr .* dev-ann .* /golden@v1 \(shared\)\n/scratch .* dev-bob .* -\n$`); !want.MatchString(list) {
		t.Errorf("the list is\n%s", list)
	}
	if list, _ := run(0, "volume list --for-users dev-* --label branch --json"); strings.Count(list, `"User"`) != 1 || !strings.Contains(list, `"Name": "v1"`) {
		t.Errorf("the labeled volumes are\n%s", list)
	}
	if list, _ := run(0, "volume list --for-users dev-* --json"); strings.Count(list, `"Health"`) != 2 {
		t.Errorf("not each volume has its health:\n%s", list)
	}
	run(1, "volume list --for-users ops-*")
	run(2, "volume list /dir --for-users dev-*")

	run(0, "snapshot create /golden@v2")
	const reset = "clone reset /pr --user dev-ann --to /golden@v2"
	if _, refusal := run(1, reset); !strings.HasSuffix(refusal, "must first run localsnap snapshot share\n") {
		t.Errorf("a reset to an unshared snapshot tells a manager: %q", refusal)
	}
	run(0, "snapshot share /golden@v2 --with dev-ann")
	run(0, reset)

	const hint = "localsnap volume list --for-users 'dev-*'"
	for _, command := range []string{"volume list -r", "volume list --label branch", "clone list /golden"} {
		if _, note := run(0, command); !strings.Contains(note, hint) {
			t.Errorf("%s tells a manager: %q", command, note)
		}
	}

	if gatewayAddress("").configured() == "" { // an installed gateway would serve the disk
		if _, refusal := run(1, "attach /pr --user dev-ann --state "+dir); !strings.Contains(refusal, "localsnap token create dev-ann --data") {
			t.Errorf("attach tells a manager: %q", refusal)
		}
	}

	token, _ = run(0, "token create dev-ann --data")
	useToken("ann", token)
	if _, note := run(0, "volume list"); strings.Contains(note, "--for-users") {
		t.Errorf("a tenant is told: %q", note)
	}
}
