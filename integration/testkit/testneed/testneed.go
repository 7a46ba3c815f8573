// Package testneed skips the tests that need more than the machine offers, such as root or a program.
// CI must run every test, so there such a test fails instead. Each function puts its test into the full tier,
// so the quick tier runs the same tests on every machine.
package testneed

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/program"
)

// logVariable names the file in which "make test-all" collects the skipped tests. The script .ci/skips prints them.
const logVariable = "LOCALSNAP_TEST_SKIPS"

// Missing ends a test for which the machine lacks something, such as "loop devices".
// It skips the test, or fails it if the environment variable CI is set.
func Missing(t testing.TB, need string) {
	t.Helper()
	tier.Full(t)
	if os.Getenv("CI") != "" {
		t.Fatalf("this test needs %s, and must not skip in CI", need)
	}

	if err := logSkip(t.Name(), need); err != nil {
		t.Fatalf("record the skip in $%s: %v", logVariable, err)
	}
	t.Skipf("needs %s", need)
}

// Root calls [Missing] unless the test runs as root.
func Root(t testing.TB) {
	t.Helper()
	tier.Full(t)
	if os.Geteuid() != 0 {
		Missing(t, "root")
	}
}

// Programs calls [Missing] unless [program.Find] finds all the programs.
func Programs(t testing.TB, names ...string) {
	t.Helper()
	tier.Full(t)
	for _, name := range names {
		if _, err := program.Find(name); err != nil {
			Missing(t, name)
		}
	}
}

// Devices calls [Missing] unless the test runs as root and all the device files exist.
func Devices(t testing.TB, paths ...string) {
	t.Helper()
	Root(t)
	for _, path := range paths {
		if _, err := os.Stat(path); err != nil {
			Missing(t, path)
		}
	}
}

// logSkip appends one line to the log, if there is one. A single write keeps the lines of concurrent tests apart.
func logSkip(test, need string) error {
	path := os.Getenv(logVariable)
	if path == "" {
		return nil
	}
	log, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}

	pkg := strings.TrimSuffix(filepath.Base(os.Args[0]), ".test")
	oneLine := strings.Join(strings.Fields(need), " ")
	_, err = fmt.Fprintf(log, "%s\t%s.%s\n", oneLine, pkg, test)
	return errors.Join(err, log.Close())
}

// Chromium returns the path of Chromium, or calls [Missing]. It prefers the build without
// a user interface, which needs less CPU time. Some distributions have only the full one.
func Chromium(t testing.TB) string {
	t.Helper()
	tier.Full(t)
	const headless = "chromium-headless-shell"
	for _, name := range []string{headless, "chromium"} {
		if path, err := program.Find(name); err == nil {
			return path
		}
	}

	Missing(t, headless)
	return ""
}
