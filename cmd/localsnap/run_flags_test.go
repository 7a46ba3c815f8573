package main

import (
	"strings"
	"testing"
)

func TestRunNamesMistakes(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]string{
		"/v --mount m --save --with db,web -- npm install --save -- x": "",
		"/v --mount m --save make":                                     "",
		"/v --mount m --save --with db\tweb -- make":                   "warning: --with names one user",
		"/v --mount=~/.cache -- make":                                  "write $HOME instead",
		"/v --mount m npm install --save":                              "--save follows npm",
		"/v --mount m node --version":                                  "--version follows node",
		"/v --mount m make -j4":                                        "then --, and then the command",
		"/v make --mount m":                                            "--mount follows make",
		"/v --mount m npm test -- x":                                   "npm would not get the --",
		"/v --mount m --save --fresh-at 80% -- make":                   "--fresh-at needs --try-save",
		"/v@old --mount m --try-save --fresh-at 80% -- make":           "omit @old",
		"/v --mount m --try-save --fresh-at 0.8 -- make":               "whole percentage",
	} {
		// The missing key ends the command before it starts a job.
		got := outputOf(t, strings.Split("run --servers 127.0.0.1:1 --key-file missing "+line, " ")...)
		if !strings.Contains(got, want) || strings.Count(got, "warning") != strings.Count(want, "warning") {
			t.Errorf("%s: want %q: %s", line, want, got)
		}
	}
}
