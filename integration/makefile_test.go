package integration

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// makeLab builds a tiny module with the project's Makefile, in a path with a space. Its stand-in for go only lists
// packages. The standard input of make never ends, like a terminal.
const makeLab = `set -e
mkdir -p 'my projects/app'
printf '#!/bin/sh\ncase $1 in env | list) exec go "$@" ;; esac\n' >go
chmod +x go
mkfifo terminal
lab=$PWD
quickly() { timeout 30 make -s -o deps -o lint-perl GO="$lab/go" "$@" <>"$lab/terminal"; }
commit() { git init -q; git add .; git -c user.name=a -c user.email=a@example.com -c commit.gpgsign=false commit -qm all; }

cd 'my projects'
(cd "$0" && cp --parents Makefile .gitignore .ci/changed .ci/files .ci/lint .ci/phrases .ci/skips "$OLDPWD")
echo 'module lab' >go.mod
echo 'package app' >app/app.go
`

// Lint works without Git, and test-changed in any path. Both still find what they should.
func TestMakefileInOtherTrees(t *testing.T) {
	t.Parallel()
	need(t, "make", "git")
	const unformatted, rejected = `echo 'var  A int' >>app/app.go`, `echo some''body >app/README`
	for _, c := range []struct{ name, steps, complaint string }{
		{"an archive", "quickly lint", ""},
		{"an archive with outputs", "mkdir data; echo some''body >data/log; quickly lint", ""},
		{"an archive with unformatted code", unformatted + "; quickly lint", "app/app.go"},
		{"an archive with a rejected phrase", rejected + "; quickly lint", "app/README:1:"},
		{"an archive has no changes", "quickly test-changed", "run make test"},
		{"a clone", "commit; echo '// An edit.' >app/doc.txt; quickly lint test-changed", ""},
		{"a clone with a rejected phrase", rejected + "; commit; quickly lint", "app/README:1:"},
		{"a clone with unformatted code", "commit; " + unformatted + "; quickly test-changed", "gofmt these files"},
	} {
		t.Run(c.name, func(t *testing.T) {
			script := exec.CommandContext(testContext(t, time.Minute), "bash", "-c", makeLab+c.steps, absolute(t, ".."))
			script.Dir = t.TempDir()
			script.Env = append(script.Environ(), "MAKEFLAGS=", "GIT_CEILING_DIRECTORIES="+filepath.Dir(script.Dir))

			out, err := script.CombinedOutput()
			fails := c.complaint != ""
			if (err != nil) != fails || !strings.Contains(string(out), c.complaint) {
				t.Errorf("got %v, want the complaint %q:\n%s", err, c.complaint, out)
			}
		})
	}
}
