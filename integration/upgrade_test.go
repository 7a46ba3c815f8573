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
