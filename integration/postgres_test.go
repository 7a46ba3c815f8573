package integration

import (
	"flag"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var ungrouped = flag.Bool("ungrouped", false, "run TestPostgresGroup without its group, to see it fail")

// PostgreSQL runs under pgbench with its data and its log on two volumes. A scheduled set, a restored
// backup and a standby site after its failover must each recover, and pass pg_amcheck and pgbench's invariant.
func TestPostgresGroup(t *testing.T) { runWithPostgres(t, "postgres-group.sh") }

// The same database moves to another pool and back under pgbench. It must pass the same checks, and so must
// its backups from before and after the moves, and a standby site that has followed them.
func TestPostgresMove(t *testing.T) { runWithPostgres(t, "postgres-move.sh") }

// runWithPostgres runs a script of testdata beside two clusters and a busy database.
func runWithPostgres(t *testing.T, name string) {
	tier.Long(t)
	need(t, "pg_ctlcluster", "nbdfuse", "mkfs.ext4")
	testneed.Root(t)
	t.Parallel()
	dir := t.TempDir()
	site := func(name string, c *Cluster) string {
		return fmt.Sprintf("%s() { export LOCALSNAP_SERVERS=%s LOCALSNAP_GATEWAY=127.0.0.1:%d LOCALSNAP_DISKS=%s/disks-%[1]s; }\n", name, c.Server(0), c.port+nbdOffset, dir)
	}
	script := fmt.Sprintf(". %q\n. %q", absolute(t, "testdata/postgres.sh"), absolute(t, "testdata/"+name))
	preamble := fmt.Sprintf("PATH=%s:$PATH:/usr/sbin:/sbin GROUPED=%t\n", filepath.Dir(binary), !*ungrouped) + site("site_a", start(t, t.TempDir())) + site("site_b", start(t, t.TempDir()))
	// The namespaces take the servers, disks and mounts with them, however the script ends.
	out, err := run(testContext(t, 8*time.Minute), dir, "unshare", "--mount", "--pid", "--ipc", "--kill-child", "--mount-proc", "bash", "-euo", "pipefail", "-c", preamble+script)
	if err != nil {
		t.Fatal(err)
	}
	t.Log(out)
}
