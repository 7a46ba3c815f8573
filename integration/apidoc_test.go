package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// TestAPIExamples runs the sh blocks of the API reference against a cluster. Every
// request must succeed without warnings, unless the example itself greps for a failure code.
func TestAPIExamples(t *testing.T) {
	needTools(t)
	t.Parallel()
	dir := t.TempDir()
	c := start(t, dir)
	local := strings.NewReplacer(
		"127.0.0.1:5555", c.Server(0),
		"127.0.0.1:10809", fmt.Sprintf("127.0.0.1:%d", c.port+nbdOffset),
	)
	const preamble = `set -euo pipefail
curl() { command curl -sS "$@" | tee -a "$REPLIES"; } # curl exits 0 whatever the code is
`
	ctx := testContext(t, 3*time.Minute)
	// The administration page comes last because it creates a token.
	for _, page := range []string{"README", "volumes", "snapshots", "images", "recovery", "jobs", "pools", "history", "admin"} {
		text, err := os.ReadFile("../docs/api/" + page + ".md")
		if err != nil {
			t.Fatal(err)
		}
		script := "REPLIES=" + page + ".replies\n" + preamble
		for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(string(text), -1) {
			script += local.Replace(block[1])
		}
		if out, err := run(ctx, dir, "bash", "-xc", script); err != nil {
			t.Fatalf("%s: %v\n%s", page, err, out)
		}
		replies, err := os.ReadFile(filepath.Join(dir, page+".replies"))
		if err != nil {
			t.Fatal(err)
		}
		for reply := range strings.Lines(string(replies)) {
			failure := regexp.MustCompile(`"Code":"-\d+"`).FindString(reply)
			if failure != "" && !strings.Contains(script, failure) || strings.Contains(reply, `"Warnings"`) {
				t.Errorf("%s: %s", page, reply)
			}
		}
	}
}
