package integration

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/pages"
)

// TestReadme runs the sh blocks of README.md, with other ports and directories. Every command and API
// request must succeed.
func TestReadme(t *testing.T) {
	needTools(t)
	need(t, "jq")
	t.Parallel()
	all, err := pages.Read("../README.md", "")
	if err != nil {
		t.Fatal(err)
	}
	readme := pages.Join(slices.DeleteFunc(all, func(e pages.Example) bool {
		// The cluster is running, and TestMakeCluster has the commands for the other one.
		return strings.HasPrefix(e.Script, "make ") || strings.HasPrefix(e.Script, "deploy/cluster ")
	}))
	dir := t.TempDir()
	c := start(t, dir)
	gateway := fmt.Sprintf("127.0.0.1:%d", c.port+nbdOffset)
	here := strings.NewReplacer("127.0.0.1:5555", c.Server(0), "127.0.0.1:10809", gateway, "bin/localsnap", binary)
	const preamble = `set -euo pipefail
curl() { command curl -sS --fail "$@"; }
`
	environment := "export LOCALSNAP_SERVERS=" + c.Server(0) + " LOCALSNAP_GATEWAY=" + gateway + "\n"
	out, err := run(testContext(t, 3*time.Minute), dir, "bash", "-xc", preamble+environment+here.Replace(readme.Script))
	if err != nil {
		t.Fatal(err)
	}
	if err := readme.Check(out); err != nil {
		t.Error(err)
	}
	if _, err := c.Stop(); err != nil {
		t.Error(err)
	}
}
