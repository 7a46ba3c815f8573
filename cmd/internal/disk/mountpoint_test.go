package disk

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"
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
