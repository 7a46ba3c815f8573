package integration

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// On three nodes, a log fills the pool while PostgreSQL commits on another disk. The operator follows only
// the advice in the webhook's message, and afterward both file systems are clean.
func TestFullPool(t *testing.T) {
	runOnNodes(t, "full-pool.sh", "pg_ctlcluster", "nbdfuse", "mkfs.ext4")
}

// A move on three nodes outlives its terminal and its node. It does not outlive Ctrl-C or a failure.
func TestMoveJobs(t *testing.T) { runOnNodes(t, "move-jobs.sh", "qemu-io", "jq", "curl") }

// After an upgrade, the previous version runs again on its metadata backup, and has all writes.
func TestWayBack(t *testing.T) {
	if *previous == "" {
		t.Skip("runs with make chaos")
	}
	runOnNodes(t, "way-back.sh", "qemu-io", "jq", "curl")
}

// TestServerDowngrade upgrades, downgrades and upgrades metadata servers, with writes in between.
func TestServerDowngrade(t *testing.T) {
	if *previous == "" {
		t.Skip("runs with make chaos")
	}
	runOnNodes(t, "downgrade.sh", "jq", "curl")
}

// The previous version opens a drive of this one, and what it writes there does not look like a lost write.
func TestDriveDowngrade(t *testing.T) {
	if *previous == "" {
		t.Skip("runs with make chaos")
	}
	runOnNodes(t, "drive-downgrade.sh", "qemu-io")
}

// runOnNodes runs testdata/nodes.sh, and then a story that needs some tools.
func runOnNodes(t *testing.T, story string, tools ...string) {
	tier.Long(t)
	need(t, tools...)
	testneed.Root(t)
	t.Parallel()
	dir := t.TempDir()
	if *previous != "" {
		if err := BuildCommit(*previous, filepath.Join(dir, "previous", "localsnap")); err != nil {
			t.Fatal(err)
		}
	}
	port, err := launch.FreePorts()
	if err != nil {
		t.Fatal(err)
	}
	messages, err := os.Create(filepath.Join(dir, "messages"))
	if err != nil {
		t.Fatal(err)
	}
	defer messages.Close()
	webhook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var body struct{ Title, Message string }
		if err := json.NewDecoder(r.Body).Decode(&body); err != nil {
			t.Error(err)
		}
		fmt.Fprintf(messages, "%s\n%s\n", body.Title, body.Message)
	}))
	defer webhook.Close()

	script := fmt.Sprintf("PATH=%s:$PATH:/usr/sbin:/sbin PORT=%d WEBHOOK=%s FORMAT=%d\n. %q\n. %q",
		filepath.Dir(binary), port, webhook.URL, fsm.Format, absolute(t, "testdata/nodes.sh"), absolute(t, "testdata/"+story))
	// The namespaces take the nodes, disks and mounts with them, however the script ends.
	out, err := run(testContext(t, 5*time.Minute), dir, "unshare", "--mount", "--pid", "--ipc", "--kill-child", "--mount-proc", "bash", "-euo", "pipefail", "-c", script)
	if err != nil {
		t.Fatal(err)
	}
	t.Log(out)
}
