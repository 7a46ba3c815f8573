package integration

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/integration/testkit/pages"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// TestTaskPages follows the task pages that need neither root nor several machines, on one cluster.
func TestTaskPages(t *testing.T) {
	needTools(t)
	t.Parallel()
	receiver := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer receiver.Close()
	ctx, dir := testContext(t, 4*time.Minute), t.TempDir()
	c := start(t, dir)
	m := &manual{t, &oneMachine{dir, c, strings.NewReplacer(
		"https://chat.example", receiver.URL,
		"https://monitor.example", receiver.URL,
		"/mnt/", dir+"/",
		"s3://bucket/localsnap --key backup.key", dir+"/backup",
		"/var/lib/localsnap/drive-ID", "data/chunkserver1",
		"class hdd", "class default", // localsnap dev has one class
	)}}
	m.await(ctx, yours, "localsnap pool create fast") // refused until all drives have registered
	m.on(ctx, yours, `mkdir /mnt/backup; qemu-img create -q -f qcow2 debian.qcow2 1G
		for volume in /db /log /vm1; do localsnap volume create $volume 1G; done`)

	m.check(ctx, "operate/capacity.md", "Space usage")
	m.check(ctx, "protect/undo.md", "Restore a deleted volume")
	m.check(ctx, "operate/monitoring.md", "Webhook")
	m.check(ctx, "operate/monitoring.md", "Heartbeat")
	m.check(ctx, "use/import-export.md", "Import")
	m.check(ctx, "use/import-export.md", "Export")
	m.check(ctx, "use/libvirt.md", "Define the disk")

	m.on(ctx, yours, "localsnap snapshot create /db@monday")
	m.check(ctx, "protect/schedules.md", "Set a schedule")
	m.on(ctx, yours, "localsnap schedule set /db --keep 1 2>&1 | grep 'will delete 1 snapshot of /db'; localsnap schedule set /db --keep 24h,7d,4w")
	m.check(ctx, "protect/schedules.md", "Choose the time of day")
	m.on(ctx, yours, "localsnap schedule set /db --every 1h --at none")
	m.check(ctx, "protect/undo.md", "Roll back")
	m.check(ctx, "protect/groups.md", "Create a group")
	m.check(ctx, "protect/groups.md", "Snapshot and roll back")
	m.check(ctx, "protect/groups.md", "Backups")
	m.check(ctx, "protect/restore.md", "Restore a volume")
	m.check(ctx, "protect/restore.md", "Without a cluster")
	m.check(ctx, "protect/backup.md", "Verify")

	m.check(ctx, "operate/move.md", "Move")
	m.check(ctx, "operate/capacity.md", "Quotas and rate limits")
	m.check(ctx, "operate/pools.md", "Create a pool")
	m.check(ctx, "operate/pools.md", "Change or delete a pool")
	m.check(ctx, "operate/operations.md", "Limit a rebuild")
	m.check(ctx, "operate/operations.md", "Inspect a cluster")
	if _, err := c.Stop(); err != nil {
		t.Fatal(err)
	}
	m.check(ctx, "operate/operations.md", "Check a drive")
}

// TestUndoPage goes back to before a deletion that a later run has recorded.
func TestUndoPage(t *testing.T) {
	needTools(t)
	t.Parallel()
	ctx, dir := testContext(t, time.Minute), t.TempDir()
	m := &manual{t, &oneMachine{dir, start(t, dir), strings.NewReplacer("/mnt/", dir+"/", "2026-12-20T09:00:00Z", "$(cat before)")}}
	m.on(ctx, yours, `mkdir /mnt/backup; localsnap volume create /db 1G; localsnap backup create --all /mnt/backup --init
		date -u +%FT%T.%NZ >before
		localsnap volume delete /db --now; localsnap backup create --all /mnt/backup`)
	m.check(ctx, "protect/undo.md", "Go back to before the mistake")
}

// oneMachine is a site on which every host is the machine of one localsnap dev.
type oneMachine struct {
	dir     string
	cluster *Cluster
	local   *strings.Replacer // adapts the pages' text to this machine
}

func (o *oneMachine) output(ctx context.Context, _, script string) (string, error) {
	return run(ctx, o.dir, "env", "PATH="+filepath.Dir(binary)+":"+os.Getenv("PATH"), "LOCALSNAP_SERVERS="+o.cluster.Server(0),
		"LOCALSNAP_GATEWAY="+filepath.Join(o.cluster.dir, "nbd.sock"), "LOCALSNAP_DISKS=disks", "LOCALSNAP_CONFIG_DIR=etc",
		"LOCALSNAP_USER=root", // the pages show root as the owner
		"bash", "-c", o.local.Replace(script))
}

func (o *oneMachine) adapt(sample string) string { return o.local.Replace(sample) }

func (o *oneMachine) kill(string, string) error { return errors.ErrUnsupported }

// TestDiskPage attaches, snapshots and detaches a disk, as its page does.
func TestDiskPage(t *testing.T) {
	need(t, "nbdfuse", "qemu-nbd", "mkfs.ext4")
	testneed.Root(t)
	t.Parallel()
	var all []pages.Example
	for _, heading := range []string{"Attach a volume", "Take a snapshot", "Detach"} {
		all = append(all, examples(t, "use/disks.md", heading)...)
	}
	recipe := pages.Join(all)
	recipe.Script = strings.ReplaceAll(recipe.Script, "/mnt/", "/srv/")
	runRecipe(t, t.TempDir(), recipe, privateSrv, "", inNamespaces...)
}

// checkSample compares the output of a command with its sample on a page in docs.
func checkSample(t *testing.T, page, command, output string) {
	t.Helper()
	if err := pages.CheckSample(filepath.Join("../docs", page), command, output); err != nil {
		t.Error(err)
	}
}

// examples returns the examples below a heading of a page in docs.
func examples(t *testing.T, page, heading string) []pages.Example {
	t.Helper()
	found, err := pages.Read(filepath.Join("../docs", page), heading)
	if err != nil {
		t.Fatal(err)
	}
	return found
}
