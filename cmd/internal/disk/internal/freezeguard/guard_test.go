package freezeguard

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/internal/program"
)

// No user can freeze /proc, so this test needs no root. The guard must report each step up to the refusal, and exit.
func TestGuardReportsItsSteps(t *testing.T) {
	dir, err := os.Open("/proc")
	must(t, err)
	defer dir.Close()

	g, err := startGuard(t.Context(), dir, nil, []string{"/proc/self/exe", guardFlag, "1h"})
	must(t, err)
	defer g.stdin.Close()

	if err := g.await(t.Context()); err != nil {
		t.Errorf("sync: %v", err)
	}
	if err := g.await(t.Context()); !errors.Is(err, unix.EPERM) && !errors.Is(err, unix.EOPNOTSUPP) {
		t.Errorf("freeze: %v, want a refusal by the kernel", err)
	}
	if err := g.await(t.Context()); !errors.Is(err, errGuardExited) {
		t.Errorf("after the refusal: %v, want %v", err, errGuardExited)
	}
}

func TestGuardThaws(t *testing.T) {
	dir := openScratchFileSystem(t)
	fd := int(dir.Fd())
	defer thawDirectory(fd)
	frozen := func() bool {
		err := unix.IoctlSetInt(fd, fiFreeze, 0)
		if err == nil {
			must(t, thawDirectory(fd))
		}
		return errors.Is(err, unix.EBUSY)
	}
	check := func(t *testing.T, want bool) {
		t.Helper()
		if got := frozen(); got != want {
			t.Errorf("frozen = %v, want %v", got, want)
		}
	}
	start := func(t *testing.T, limit time.Duration) *Guard {
		g, err := Freeze(t.Context(), dir, nil, limit)
		must(t, err)
		return g
	}
	t.Run("service stopped and parent killed", func(t *testing.T) {
		g := start(t, time.Hour)
		must(t, g.process.Signal(unix.SIGTERM))
		g.stdin.Close() // all that the guard sees of its parent's death
		must(t, g.await(t.Context()))
		check(t, false)
	})
	t.Run("guard killed", func(t *testing.T) {
		g := start(t, time.Hour)
		must(t, g.process.Kill())
		must(t, g.Thaw())
		check(t, false)
	})
	t.Run("parent hangs", func(t *testing.T) {
		g := start(t, time.Millisecond)
		polltest.Await(t, "the guard thaws", func() bool { return len(g.reports) > 0 })
		check(t, false)
		if err := g.Thaw(); !errors.Is(err, ErrThawedEarly) {
			t.Errorf("thaw: %v, want %v", err, ErrThawedEarly)
		}
	})
}

// openScratchFileSystem returns the root of a new file system. It is unmounted lazily, so it ends with the descriptor.
func openScratchFileSystem(t *testing.T) *os.File {
	testneed.Root(t)
	testneed.Programs(t, "mkfs.btrfs")
	image, dir := filepath.Join(t.TempDir(), "image"), t.TempDir()
	_, err := program.Run(t.Context(), "sh", "-ec", `truncate -s 512M "$0"; mkfs.btrfs -q "$0"; mount -o loop "$0" "$1"`, image, dir)
	must(t, err)
	defer unix.Unmount(dir, unix.MNT_DETACH)

	root, err := os.Open(dir)
	must(t, err)
	t.Cleanup(func() { root.Close() })
	return root
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
