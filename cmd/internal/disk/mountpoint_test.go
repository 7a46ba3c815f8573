package disk

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
)

func TestMountLocksItsDirectory(t *testing.T) {
	t.Parallel()
	h := newFakeHost(t, false, false)
	link := t.TempDir() + "/link"
	must(t, os.Symlink(h.dir, link))

	var during error
	rival := &Machine{Dir: h.machine.Dir, Timeout: time.Millisecond}
	h.fault = func(step string) error {
		if step == "mount" {
			_, _, during = rival.lockMountPoint(t.Context(), link)
		}
		return nil
	}
	must(t, h.begin(t.Context()))
	if !errors.Is(during, context.DeadlineExceeded) {
		t.Errorf("a second mount during the first: %v", during)
	}
}

func TestStackedDisksAreNotSaved(t *testing.T) {
	m, lower := mountedDraft(t, "ext4")
	must(t, m.checkSoleDisk(t.Context(), lower))
	_, upper, _ := loopDisk(t, "ext4")
	upper.Mount = lower.Mount
	must(t, unix.Mount(upper.Device, upper.Mount, "ext4", 0, ""))

	for _, d := range []Disk{upper, lower} {
		if err := m.checkSoleDisk(t.Context(), d); err == nil || !strings.Contains(err.Error(), "two jobs") {
			t.Errorf("%s: %v", d.Device, err)
		}
	}
	must(t, fsmount.Unmount(upper.Mount, 0))
	mustRefuse(t, m, lower, "original mount is gone", false)
}

func TestUnmountCleansUtab(t *testing.T) {
	m, d, _ := loopDisk(t, "ext4")
	needOwnMounts(t)
	mountTmpfs(t, "/run/mount")
	const foreign = "SRC=/dev/other TARGET=/other ROOT=/ OPTS=_netdev\n"
	must(t, os.WriteFile("/run/mount/utab", []byte(foreign), 0o644))

	d = mountAt(t, m, d, t.TempDir()+`/a b\c`)
	mustRun(t, "grep", d.Device, "/run/mount/utab")
	must(t, d.unmountLazily())
	if text, err := os.ReadFile("/run/mount/utab"); string(text) != foreign {
		t.Errorf("utab has %q, %v", text, err)
	}
}
