package role

import (
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/launch"
	"github.com/localsnap/localsnap/internal/poll/polltest"
)

// A node that starts without its drive creates nothing below the mount point, and uses the drive once
// it is mounted.
func TestNodeWaitsForItsDrive(t *testing.T) {
	t.Parallel()
	n, drive := newNode(t, "m1", 1), t.TempDir()
	n.Bootstrap = true
	c := n.Chunkservers[0]
	if err := os.Mkdir(c.Dir, 0o700); err != nil {
		t.Fatal(err)
	}
	mount := func() error { return unix.Mount(drive, c.Dir, "", unix.MS_BIND, "") }
	if err := mount(); err != nil {
		if os.Getenv("CI") == "true" {
			t.Fatal(err)
		}
		t.Skipf("cannot mount: %v", err)
	}
	t.Cleanup(func() { unix.Unmount(c.Dir, unix.MNT_DETACH) })
	running := func() bool {
		_, ok := n.local.Load(c.Listen.String())
		return ok
	}
	stop := launch.Run(t, n.Run)
	polltest.Await(t, "the chunkserver to start", running)
	stop()

	if err := unix.Unmount(c.Dir, unix.MNT_DETACH); err != nil {
		t.Fatal(err)
	}
	launch.Run(t, n.Run)
	polltest.Await(t, "the chunkserver to start or fail", func() bool { return running() || strings.Contains(n.roles.all()[c.Dir].Fault, "nothing is mounted at") })
	if !isEmpty(c.Dir) {
		t.Fatal("the node has created a store below the mount point")
	}
	if err := mount(); err != nil {
		t.Fatal(err)
	}
	polltest.Await(t, "the chunkserver to start on its drive", running)
}
