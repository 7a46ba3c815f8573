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
)

// On three nodes, a log fills the pool while PostgreSQL commits on another disk. The operator follows only
// the advice in the webhook's message, and afterward both file systems are clean.
func TestFullPool(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	need(t, "pg_ctlcluster", "nbdfuse", "mkfs.ext4")
	if os.Getuid() != 0 {
		t.Skip("attaching disks needs root")
	}
	t.Parallel()
	dir := t.TempDir()
	port, err := FreePorts()
	if err != nil {
		t.Fatal(err)
	}
	messages, err := os.Create(filepath.Join(dir, "messages"))
	if err != nil {
		t.Fatal(err)
	}
	defer messages.Close()
	webhook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var body struct{ Message string }
		if err := json.NewDecoder(r.Body).Decode(&body); err != nil {
			t.Error(err)
		}
		fmt.Fprintln(messages, body.Message)
	}))
	defer webhook.Close()

	script := fmt.Sprintf("PATH=%s:$PATH:/usr/sbin:/sbin PORT=%d WEBHOOK=%s\n. %q", filepath.Dir(binary), port, webhook.URL, absolute(t, "testdata/full-pool.sh"))
	// The namespaces take the nodes, disks and mounts with them, however the script ends.
	out, err := run(testContext(t, 5*time.Minute), dir, "unshare", "--mount", "--pid", "--ipc", "--kill-child", "--mount-proc", "bash", "-euo", "pipefail", "-c", script)
	if err != nil {
		t.Fatal(err)
	}
	t.Log(out)
}
