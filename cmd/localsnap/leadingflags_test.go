package main

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestMoveLeadingFlags(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]string{
		"":                        "",
		"volume list --servers a": "volume list --servers a",
		"--servers a node list":   "node list --servers=a",
		"--servers=a --json --user ann volume list -r /d":   "volume list --servers=a --json --user=ann -r /d",
		"--servers a run /v --mount /m -- make --servers b": "run /v --servers=a --mount /m -- make --servers b",
		"--servers a --help":  "--help",
		"--servers a":         "",
		"--servers":           "--servers",
		"--force volume list": "--force volume list",
	} {
		if got := strings.Join(moveLeadingFlags(strings.Fields(line)), " "); got != want {
			t.Errorf("%q becomes %q, want %q", line, got, want)
		}
	}
}

func TestServersBeforeTheCommand(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `{"Code":"0","Message":"-","FileInfos":[{"File":"/found"}],"Machines":[{"Name":"found"}]}`)
	}))
	defer server.Close()

	for _, command := range []string{"volume list", "ls", "node list"} {
		var out strings.Builder
		code := execute(t.Context(), strings.Fields("--servers "+server.URL+" "+command), &out, &out)
		if code != 0 || !strings.Contains(out.String(), "found") {
			t.Errorf("%s exits with %d:\n%s", command, code, &out)
		}
	}
}
