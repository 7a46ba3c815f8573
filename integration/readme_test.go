package integration

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"
)

// TestReadme runs the sh blocks of README.md and docs/operate/operations.md, with other ports and
// directories. Every command and API request must succeed.
func TestReadme(t *testing.T) {
	needTools(t)
	t.Parallel()
	readme, err := os.ReadFile("../README.md")
	if err != nil {
		t.Fatal(err)
	}
	operate, err := os.ReadFile("../docs/operate/operations.md")
	if err != nil {
		t.Fatal(err)
	}
	text := string(readme) + regexp.MustCompile(`(?m)^localsnap `).ReplaceAllString(string(operate), "bin/localsnap ")
	dir := t.TempDir()
	c := start(t, dir)
	here := strings.NewReplacer(
		"127.0.0.1:5555", c.server(0),
		"127.0.0.1:10809", fmt.Sprintf("127.0.0.1:%d", c.port+nbdOffset),
		"bin/localsnap", binary,
		"/tmp/", dir+"/",
		"/var/lib/localsnap/chunkserver ", "./data/chunkserver1 ",
	)
	const preamble = `set -euo pipefail
curl() { command curl -sS --fail-with-body "$@"; }
`
	var online, offline strings.Builder
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(text, -1) {
		switch {
		case strings.HasPrefix(block[1], "make "): // the cluster is running
		case strings.HasPrefix(block[1], "bin/localsnap store "): // needs a stopped chunkserver
			offline.WriteString(here.Replace(block[1]))
		default:
			online.WriteString(here.Replace(block[1]))
		}
	}
	ctx := testContext(t, 3*time.Minute)
	runScript := func(script string) {
		t.Helper()
		if out, err := run(ctx, dir, "bash", "-xc", preamble+script); err != nil || script == "" {
			t.Fatalf("%v\n%s", err, out)
		}
	}
	gateway := here.Replace("127.0.0.1:10809")
	runScript("export LOCALSNAP_SERVERS=" + c.server(0) + " LOCALSNAP_GATEWAY=" + gateway + "\n" + online.String())
	if _, err := c.Stop(); err != nil {
		t.Error(err)
	}
	runScript(offline.String())
}
