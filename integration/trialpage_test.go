package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/internal/pages"
)

// TestTrialPage follows the page "A trial cluster behind a load balancer", with other ports.
func TestTrialPage(t *testing.T) {
	need(t, "haproxy", "curl", "jq")
	t.Parallel()

	var steps []pages.Example
	for _, heading := range []string{"Start a trial cluster", "Replace a server", "Use the REST API", "Clean up"} {
		steps = append(steps, examples(t, "install/trial.md", heading)...)
	}
	page := pages.Join(steps)

	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "trial"), 0o700); err != nil {
		t.Fatal(err)
	}
	config, err := filepath.Abs("../deploy/haproxy.cfg")
	if err != nil {
		t.Fatal(err)
	}
	port, err := FreePorts()
	if err != nil {
		t.Fatal(err)
	}
	for i := range chunkservers {
		beginSmall(t, filepath.Join(dir, "trial", fmt.Sprint("c", port+30+i)))
	}

	changes := []string{"mkdir trial", "", "deploy/haproxy.cfg", config}
	for _, offset := range []int{0, 1, 2, 3, 30, 31, 32, 45} {
		changes = append(changes, strconv.Itoa(5555+offset), strconv.Itoa(port+offset))
	}
	setup := fmt.Sprintf("PATH=%s:$PATH:/usr/sbin\ntrap 'kill -KILL $(jobs -p) || true; wait' EXIT\n", filepath.Dir(binary))
	script := setup + strings.NewReplacer(changes...).Replace(page.Script)

	out, err := run(testContext(t, 4*time.Minute), dir, "bash", "-euo", "pipefail", "-c", script)
	if err != nil {
		t.Fatal(err)
	}
	if err := page.Check(out); err != nil {
		t.Error(err)
	}
}
