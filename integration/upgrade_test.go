package integration

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/store/vfs"
)

var previous = flag.String("previous", "", "commit or tag of the version from which TestUpgrade upgrades")

// This version opens the data of a stopped cluster of the previous version, and all of it is
// intact. A downgrade either works too, or is refused with a reason.
func TestUpgrade(t *testing.T) {
	if *previous == "" {
		t.Skip("runs with make chaos")
	}
	needTools(t)
	t.Parallel()
	ctx := testContext(t, 10*time.Minute)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	old := filepath.Join(dir, "previous")
	must(BuildCommit(*previous, old))
	image := filepath.Join(dir, "image")
	must(exec.Command("cp", binary, image).Run())
	must(os.Truncate(image, 1<<30))
	same := func(c *Cluster, export string) {
		t.Helper()
		must(wait(ctx, export+" to be what it was", func() (bool, error) {
			_, err := run(ctx, dir, "qemu-img", "compare", imageFile(image), c.Image(export))
			return err == nil, nil
		}))
	}

	c, err := Start(ctx, old, dir)
	must(err)
	defer func() {
		if c != nil {
			c.Kill()
		}
	}()
	must(c.Client().CreateFile(ctx, client.CreateFileRequest{User: user, File: "/v", Size: 1}))
	must(nbdcopy(ctx, image, c.URI("/v"), func(int) {}))
	_, err = c.Client().CreateSnapshot(ctx, client.CreateSnapshotRequest{User: user, File: "/v", Name: "s"})
	must(err)
	_, err = c.Stop()
	must(err)

	c, err = Start(ctx, binary, dir)
	must(err)
	same(c, "/v@s")
	same(c, "/v")
	_, err = c.Client().Clone(ctx, client.CloneRequest{User: user, File: "/v", Name: "s", Destination: "/c"})
	must(err)
	same(c, "/c")
	_, err = c.Stop()
	must(err)

	switch c, err = Start(ctx, old, dir); {
	case err == nil:
		same(c, "/c")
	case !strings.Contains(err.Error(), "version"):
		t.Errorf("the previous version does not say why it does not start: %v", err)
	default:
		t.Logf("the previous version says: %v", err)
	}
}

// If one drive is too full for its conversion, this version refuses to start. The previous one can
// then start and free space, after which the upgrade succeeds.
func TestUpgradeOnFullDrive(t *testing.T) {
	if *previous == "" || os.Getuid() != 0 {
		t.Skip("runs with make chaos, as root")
	}
	t.Parallel()
	need(t, "mkfs.ext4", "mount", "qemu-io")
	if !isolate(t) {
		return
	}
	ctx, dir := testContext(t, 10*time.Minute), t.TempDir()
	old, drive := filepath.Join(dir, "previous"), filepath.Join(dir, "data", "chunkserver3")
	if err := BuildCommit(*previous, old); err != nil {
		t.Fatal(err)
	}
	script := `mkdir -p "$1" && truncate -s 4G "$0" && mkfs.ext4 -q -m 0 "$0" && mount -o loop "$0" "$1"`
	mustRun(t, "sh", "-c", script, filepath.Join(dir, "image"), drive)
	t.Cleanup(func() { exec.Command("umount", drive).Run() })
	launch := func(program string) *Cluster {
		c, err := Start(ctx, program, dir)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(c.Kill)
		return c
	}

	c := launch(old)
	verify := c.writeEvenChunks(t, "/db")
	c.must(t, "volume", "create", "/junk", "1G")
	mustRun(t, "qemu-io", c.Image("/junk"), "-c", "write -P 1 0 400M")
	c.mustStop(t)
	if _, err := os.Stat(filepath.Join(drive, "layers")); err != nil {
		t.Skip("the previous version has the newest format")
	}
	mustRun(t, "sh", "-c", `cd "$0" && rm -rf reserve && fallocate -l $(($(df -B1 --output=avail . | tail -1) - 300000000)) lost+found/other`, drive)
	if _, err := Start(ctx, binary, dir); err == nil || !strings.Contains(err.Error(), drive+" is too full") {
		t.Fatalf("Start = %v", err)
	}

	before, err := vfs.Dir(drive).Space()
	if err != nil {
		t.Fatal(err)
	}
	c = launch(old)
	c.must(t, "volume", "delete", "/junk", "--now")
	err = wait(testContext(t, time.Minute), "the space of the deleted volume", func() (bool, error) {
		space, err := vfs.Dir(drive).Space()
		return space.Taken < before.Taken-200<<20, err // the reserve files take some of it
	})
	if err != nil {
		t.Fatal(err)
	}
	c.mustStop(t)
	c = launch(binary)
	mustRun(t, "qemu-io", append(verify, c.Image("/db"))...)
}
