package main

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// The shell creates a redirected file with the caller's umask, which usually lets all accounts read it.
func TestRedirectedSecretIsPrivate(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	socket, ca := "--socket="+filepath.Join(startDev(t).Dir, "server1", role.AdminSocket), filepath.Join(t.TempDir(), "ca")
	localsnap(t, 0, "cert", "ca", "--out", ca)

	arguments := map[string][]string{
		"token create": {"ann", socket},
		"notify show":  {socket},
		"cert issuer":  {"--ca", ca},

		// These fail, but only after their output is private.
		"node token": {"m2", "--address=127.0.0.2", socket},
		"node init":  {"m1", "--address=127.0.0.1", "--role=gateway"},
	}
	for _, command := range fullParser(t).Model.Leaves(false) {
		name := strings.Join(wordsOf(command), " ")
		if _, printsSecret := command.Target.Addr().Interface().(secretPrinter); printsSecret != (arguments[name] != nil) {
			t.Errorf("%s: prints a secret: %t; this test has the arguments %q", name, printsSecret, arguments[name])
		}
	}

	for name, args := range arguments {
		file, err := os.Create(filepath.Join(t.TempDir(), "output"))
		if err != nil {
			t.Fatal(err)
		}
		defer file.Close()
		if err := file.Chmod(0o664); err != nil {
			t.Fatal(err)
		}

		var errs strings.Builder
		code := execute(t.Context(), slices.Concat(strings.Fields(name), args), file, &errs)
		if info, err := file.Stat(); err != nil || info.Mode() != 0o600 || code == 0 && info.Size() == 0 {
			t.Errorf("%s: %+v, %v; exit code %d: %s", name, info, err, code, &errs)
		}
	}
}

// A new use of a secret needs a decision: a command that prints it must be a secretPrinter.
func TestSourcesOfSecretsAreKnown(t *testing.T) {
	t.Parallel()
	source := regexp.MustCompile(`client\.NewToken|identity\.NewIssuer|enroll\.Invite|api\.GetWebhook|backup\.NewKey|loginLink\(ctx,`)
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}

	got := slices.DeleteFunc(files, func(file string) bool {
		text, err := os.ReadFile(file)
		return err == nil && !source.Match(text) || strings.HasSuffix(file, "_test.go")
	})
	want := []string{"backup.go" /* writes a private file */, "cert.go", "events.go", "node_init.go", "node_join.go", "token.go"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("files that get a secret (-want +got):\n%s", diff)
	}
}
