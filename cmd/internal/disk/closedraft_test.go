package disk

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/keeper"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
)

// These tests are not parallel, because a new mount namespace would copy the mounts of the others.

// loopDraft is loopDisk for a draft, with a real keeper.
func loopDraft(t *testing.T, kind string, transient bool) (*Machine, Disk) {
	t.Helper()
	m, d, _ := loopDisk(t, kind)
	r, err := m.openConnected(t.Context(), d.Name)
	must(t, err)
	defer r.close()

	r.disk.Job, r.disk.Draft, r.disk.Transient = true, true, transient
	must(t, r.write())
	must(t, r.startKeeper())
	t.Cleanup(func() { r.disk.stopKeeper(context.Background()) })
	return m, r.disk
}

func mountedDraft(t *testing.T, kind string) (*Machine, Disk) {
	t.Helper()
	m, d := loopDraft(t, kind, false)
	d = mountAt(t, m, d, t.TempDir()+"/db")
	must(t, os.WriteFile(d.Mount+"/file", []byte("result"), 0o600))
	return m, d
}

// mustClose checks that closeDraft and its trim succeed.
func mustClose(t *testing.T, m *Machine, d Disk, o SaveOptions) {
	t.Helper()
	must(t, errors.Join(m.closeDraft(t.Context(), d.Name, o)))
}

// mustRefuse checks that closeDraft fails with a text, and whether it allows another try.
func mustRefuse(t *testing.T, m *Machine, d Disk, text string, wantRetry bool) {
	t.Helper()
	_, err := m.closeDraft(t.Context(), d.Name, SaveOptions{})
	_, retry := errors.AsType[retryableError](err)
	if err == nil || !strings.Contains(err.Error(), text) || retry != wantRetry {
		t.Fatalf("the error is %v, want %q; another try: %v, want %v", err, text, retry, wantRetry)
	}
}

func mountTmpfs(t *testing.T, dir string) (unmount func()) {
	t.Helper()
	dir = fsmount.Resolve(dir)
	must(t, os.MkdirAll(dir, 0o700))
	must(t, unix.Mount("scratch", dir, "tmpfs", 0, ""))
	unmount = func() { fsmount.Unmount(dir, unix.MNT_DETACH) }
	t.Cleanup(unmount)
	return unmount
}

func TestBusyDraftGetsAnotherTry(t *testing.T) {
	self := fmt.Sprintf("process %d ", os.Getpid())
	for name, c := range map[string]struct {
		kind, want string
		use        func(t *testing.T, dir string) (stop func())
	}{
		"library": {"btrfs", self, func(t *testing.T, dir string) func() {
			f, err := os.Open(dir + "/file")
			must(t, err)
			defer f.Close()
			mapping, err := unix.Mmap(int(f.Fd()), 0, 1, unix.PROT_READ, unix.MAP_PRIVATE)
			must(t, err)
			return func() { unix.Munmap(mapping) }
		}},
		"socket": {"xfs", self, func(t *testing.T, dir string) func() {
			f, err := os.Open(dir)
			must(t, err)
			defer f.Close()
			listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: fmt.Sprintf("/proc/self/fd/%d/socket", f.Fd())})
			must(t, err)
			listener.SetUnlinkOnClose(false)
			return func() { listener.Close() }
		}},
		"mount below":           {"ext4", "a mount of scratch", func(t *testing.T, dir string) func() { return mountTmpfs(t, dir+"/sub") }},
		"mount over it":         {"ext4", "mounted over it", mountTmpfs},
		"mount over its parent": {"ext4", "mounted over it", func(t *testing.T, dir string) func() { return mountTmpfs(t, dir+"/..") }},
	} {
		t.Run(name, func(t *testing.T) {
			m, d := mountedDraft(t, c.kind)
			stop := c.use(t, d.Mount)
			mustRefuse(t, m, d, c.want, true)

			stop()
			mustClose(t, m, d, SaveOptions{})
		})
	}
}

// failWrite makes one writeback fail, and consumes the error as a careless job would.
func failWrite(t *testing.T, d Disk) {
	t.Helper()
	loop, err := os.Open(d.Device)
	must(t, err)
	defer loop.Close()
	limitSize := func(bytes uint64) {
		must(t, unix.IoctlLoopSetStatus64(int(loop.Fd()), &unix.LoopInfo64{Sizelimit: bytes}))
	}

	f, err := os.OpenFile(d.Mount+"/file", os.O_WRONLY, 0)
	must(t, err)
	defer f.Close()
	limitSize(4096)
	_, err = f.WriteString("lost")
	must(t, err)
	_ = unix.SyncFileRange(int(f.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT)
	limitSize(0)

	if unix.Syncfs(int(f.Fd())) == nil {
		t.Fatal("the write has not failed")
	}
}

func TestWriteFailsBetweenTwoTries(t *testing.T) {
	m, d := mountedDraft(t, "ext4")
	unmount := mountTmpfs(t, d.Mount+"/sub")
	mustRefuse(t, m, d, "in use", true)

	failWrite(t, d)
	unmount()
	mustRefuse(t, m, d, "a write has failed", false)
}

// A hookedHost is the real host, but calls a function before it asks a keeper to open the mount.
type hookedHost struct {
	linux
	beforeOpen func()
}

func (h hookedHost) askKeeper(ctx context.Context, d Disk, request keeper.Request) error {
	if request == keeper.OpenMount {
		h.beforeOpen()
	}
	return h.linux.askKeeper(ctx, d, request)
}

func TestWriteFailsWhileTheKeeperDoesNotWatch(t *testing.T) {
	m, d := mountedDraft(t, "ext4")
	mountTmpfs(t, d.Mount+"/sub")
	m.fakeHost = hookedHost{beforeOpen: func() { failWrite(t, d) }}
	mustRefuse(t, m, d, "a write has failed", false)
}

// onLog is the output of a logger.
type onLog func(line string)

func (do onLog) Write(line []byte) (int, error) {
	do(string(line))
	return len(line), nil
}

func TestSaveWaitsForASandbox(t *testing.T) {
	for _, transient := range []bool{false, true} {
		m, d := loopDraft(t, "ext4", transient)
		d = mountAt(t, m, d, t.TempDir())
		sandbox := exec.Command("sleep", "600")
		sandbox.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
		stop := background(t, sandbox)
		process := fmt.Sprintf("process %d (sleep)", sandbox.Process.Pid)
		if !transient {
			mustRefuse(t, m, d, process, true)
		}

		m.Log = slog.New(slog.NewTextHandler(onLog(func(line string) {
			if strings.Contains(line, process) {
				stop()
			}
		}), nil))
		mustClose(t, m, d, SaveOptions{CopyWait: time.Minute})
	}
}

func TestErrorInExt4PreventsTheSave(t *testing.T) {
	testneed.Programs(t, "debugfs")
	for name, c := range map[string]struct {
		option string
		found  bool
	}{
		"ignored by the kernel": {"errors=continue", true},
		"read-only":             {"errors=remount-ro", true},
		"before the job":        {"errors=continue", false},
	} {
		t.Run(name, func(t *testing.T) {
			m, d := loopDraft(t, "ext4", true)
			for _, request := range []string{"mkdir corrupt", "clri corrupt", "ssv error_count 3"} {
				mustRun(t, "debugfs", "-w", "-R", request, d.Device)
			}
			d = mountAt(t, m, d, t.TempDir(), c.option)
			if !c.found {
				mustClose(t, m, d, SaveOptions{})
				return
			}

			if _, err := os.Stat(d.Mount + "/corrupt"); err == nil {
				t.Fatal("the kernel has found no error")
			}
			mustRefuse(t, m, d, "--fresh", false)
		})
	}
}
