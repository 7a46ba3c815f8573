package disk

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
)

// copyMounts creates a mount namespace with a copy of every mount. After hide, the namespace has
// no process, so /proc does not show it.
func copyMounts(t *testing.T) (hide func()) {
	t.Helper()
	cmd := exec.Command("sleep", "600")
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
	hide = background(t, cmd)
	space, err := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", cmd.Process.Pid))
	must(t, err)
	t.Cleanup(func() { space.Close() })
	return hide
}

// writeUnsynced writes a file without fsync. Stored reports whether it has reached the image.
func writeUnsynced(t *testing.T, dir, image string) (stored func() bool) {
	t.Helper()
	text := []byte(uuid.NewString())
	must(t, os.WriteFile(dir+"/file", bytes.Repeat(text, 1000), 0o600))
	return func() bool {
		f, err := os.Open(image)
		must(t, err)
		defer f.Close()
		buf := make([]byte, 1<<20)
		for offset := int64(0); ; offset += int64(len(buf)) {
			if offset, err = f.Seek(offset, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) {
				return false
			}
			must(t, err)
			if n, _ := f.Read(buf); bytes.Contains(buf[:n], text) {
				return true
			}
		}
	}
}

// An unmount does not flush a file system that another namespace has mounted. Not parallel: the
// new namespace would copy the mounts of other tests.
func TestFlushWithMountInAnotherNamespace(t *testing.T) {
	for _, kind := range []string{"ext4", "xfs"} {
		t.Run("snapshot/"+kind, func(t *testing.T) {
			for _, hidden := range []bool{false, true} {
				m, d, image := loopDisk(t, kind)
				var log strings.Builder
				m.Log = slog.New(slog.NewTextHandler(&log, nil))
				d = mountAt(t, m, d, t.TempDir())
				if hide := copyMounts(t); hidden {
					hide()
				}
				stored := writeUnsynced(t, d.Mount, image)
				must(t, fsmount.Unmount(d.Mount, 0))
				must(t, m.Frozen(t.Context(), d.Volume, func() error {
					if !stored() {
						t.Errorf("hidden %v: the snapshot lacks the last write", hidden)
					}
					return nil
				}))
				if warned := strings.Contains(log.String(), "cannot freeze"); warned != hidden {
					t.Errorf("hidden %v: the log is %q", hidden, &log)
				}
			}
		})
	}
	for _, hidden := range []bool{false, true} {
		t.Run(fmt.Sprint("detach/hidden=", hidden), func(t *testing.T) {
			m, d, image := loopDisk(t, "xfs")
			d = mountAt(t, m, d, t.TempDir())
			if hide := copyMounts(t); hidden {
				hide()
			}
			stored := writeUnsynced(t, d.Mount, image)
			if err := d.removeDevice(t.Context(), nil); !errors.Is(err, ErrInUse) || !strings.Contains(err.Error(), "namespace") {
				t.Errorf("removeDevice: %v, want ErrInUse naming a namespace", err)
			}
			if !stored() {
				t.Error("the volume lacks the last write")
			}
		})
	}
}
