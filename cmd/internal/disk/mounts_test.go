package disk

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/disktool"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/loopdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/signature"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/internal/program"
)

// isolated is set in the environment of tests that have their own mount namespace.
const isolated = "LOCALSNAP_TEST_ISOLATED"

// needOwnMounts keeps a test from covering a directory of the machine.
func needOwnMounts(t *testing.T) {
	t.Helper()
	if os.Getenv(isolated) == "" {
		t.Fatal("the tests have no mount namespace of their own")
	}
}

// TestMain runs the tests in a private mount namespace. Otherwise a namespace that another
// package's test creates would copy their mounts and keep their devices busy.
func TestMain(m *testing.M) {
	if os.Getenv(isolated) != "" {
		// For the same reason, drop the copies of other tests' mounts.
		table, _ := fsmount.OwnTable()
		for _, mount := range slices.Backward(table) {
			if strings.HasPrefix(mount.Source, "/dev/loop") && strings.HasPrefix(mount.Mountpoint, os.TempDir()+"/") {
				_ = fsmount.Unmount(mount.Mountpoint, unix.MNT_DETACH)
			}
		}
	} else if os.Geteuid() == 0 {
		cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
		cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), isolated+"=1"), os.Stdout, os.Stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
		if cmd.Start() == nil {
			_ = cmd.Wait()
			os.Exit(cmd.ProcessState.ExitCode())
		}
	}
	os.Exit(m.Run())
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func mustRun(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, err := disktool.Run(t.Context(), nil, program, args...)
	must(t, err)
	return out
}

// loopDisk returns a recorded Fuse disk with a file system, whose loop device is backed by the
// returned plain file. It needs no cluster.
func loopDisk(t *testing.T, kind string) (m *Machine, d Disk, image string) {
	t.Helper()
	needFuse(t)
	m, d = &Machine{Dir: t.TempDir()}, Disk{ID: uuid.NewString(), Fuse: true}
	d.Name, d.Volume = d.ID, "/"+d.ID
	image = filepath.Join(t.TempDir(), d.ID, "volume")
	must(t, os.Mkdir(filepath.Dir(image), 0o700))
	must(t, os.WriteFile(image, nil, 0o600))
	must(t, os.Truncate(image, 512<<20))
	d.Device = mustRun(t, "losetup", "--find", "--show", image)
	isOurs := func() bool { return slices.Contains(d.fuseDevice().Devices(), d.Device) }
	t.Cleanup(func() { must(t, errors.Join(d.removeReadOnlyDevices(), loopdevice.Detach(d.Device, isOurs))) })
	r, err := m.open(t.Context(), d.Name, true)
	must(t, err)
	defer r.close()
	r.disk = d
	must(t, r.write())
	must(t, r.mkfs(t.Context(), fileSystems[kind], nil))
	return m, d, image
}

// mountAt mounts a disk until the test ends and returns its updated state.
func mountAt(t *testing.T, m *Machine, d Disk, dir string, options ...string) Disk {
	t.Helper()
	must(t, m.Mount(t.Context(), d.Name, dir, options...))
	t.Cleanup(func() { fsmount.Unmount(dir, unix.MNT_DETACH) })
	d, err := m.Disk(d.Name)
	must(t, err)
	return d
}

func bindAt(t *testing.T, source, target string, readOnly bool) {
	t.Helper()
	must(t, Bind(source, target, readOnly))
	t.Cleanup(func() { fsmount.Unmount(target, unix.MNT_DETACH) })
}

// background starts a process that runs until stop is called or the test ends.
func background(t *testing.T, cmd *exec.Cmd) (stop func()) {
	t.Helper()
	must(t, cmd.Start())
	stop = func() {
		cmd.Process.Kill()
		cmd.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// The mount is found below a symbolic link and a shared bind mount, and only real users block
// the unmount. Not parallel: the new namespace would copy the mounts of other tests.
func TestUsersOfAMount(t *testing.T) {
	for kind := range fileSystems {
		t.Run(kind, func(t *testing.T) {
			m, d, _ := loopDisk(t, kind)
			base, peer, link := t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "link")
			must(t, unix.Mount("tmpfs", base, "tmpfs", 0, ""))
			t.Cleanup(func() { fsmount.Unmount(base, unix.MNT_DETACH) })
			must(t, unix.Mount("", base, "", unix.MS_SHARED, ""))
			bindAt(t, base, peer, false)
			must(t, os.Symlink(base, link))
			d = mountAt(t, m, d, link+"/db")
			must(t, m.Mount(t.Context(), d.Name, link+"/db"))
			if d.Mount != base+"/db" {
				t.Fatalf("Mount = %q, want %s/db", d.Mount, base)
			}
			d.Mount = link + "/db" // as version 0.2 recorded it
			refused := func(user string) {
				t.Helper()
				if err := d.unmount(t.Context()); !errors.Is(err, ErrInUse) || !strings.Contains(err.Error(), user) {
					t.Fatalf("unmount: %v, want ErrInUse naming %q", err, user)
				}
			}

			inside := exec.Command("sleep", "600")
			inside.Dir = base + "/db"
			stop := background(t, inside)
			refused("(sleep)")
			stop()

			private := exec.Command("sleep", "600")
			private.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
			stop = background(t, private)
			refused(fmt.Sprintf("mount namespace of process %d (sleep)", private.Process.Pid))
			stop()

			pod := t.TempDir()
			bindAt(t, base+"/db", pod, false)
			refused("a mount at " + pod)
			must(t, fsmount.Unmount(pod, 0))

			must(t, unix.Mount("cover", base+"/db", "tmpfs", 0, ""))
			refused("cover")
			must(t, fsmount.Unmount(base+"/db", 0))

			starting := exec.Command("sleep", "0.1") // like a container before it changes its root
			starting.SysProcAttr = private.SysProcAttr
			background(t, starting)
			must(t, d.unmount(t.Context()))
			if left, _, err := d.mounts(); len(left) > 0 || err != nil {
				t.Errorf("%d mounts are left, error %v", len(left), err)
			}
		})
	}
}

func TestFreeze(t *testing.T) {
	m, d, _ := loopDisk(t, "btrfs")
	dir := mountAt(t, m, d, t.TempDir()).Mount
	fsfreeze := func(flag string) error {
		_, err := program.Run(context.Background(), "fsfreeze", flag, dir)
		return err
	}
	defer fsfreeze("--unfreeze")
	check := func(t *testing.T, want bool) {
		t.Helper()
		frozen := fsfreeze("--freeze") != nil
		if !frozen {
			must(t, fsfreeze("--unfreeze"))
		}
		if frozen != want {
			t.Errorf("frozen = %v, want %v", frozen, want)
		}
	}

	t.Run("without PATH", func(t *testing.T) {
		t.Setenv("PATH", "")
		must(t, m.Frozen(t.Context(), d.Volume, func() error { check(t, true); return nil }))
		check(t, false)
	})
	t.Run("frozen by another program", func(t *testing.T) {
		must(t, fsfreeze("--freeze"))
		must(t, m.Frozen(t.Context(), d.Volume, func() error { return nil }))
		check(t, true)
	})
}

func TestReadOnly(t *testing.T) {
	m, d, _ := loopDisk(t, "xfs")
	d = mountAt(t, m, d, t.TempDir(), "nosuid,nodev,noexec")
	for _, wasBound := range []bool{false, true} {
		pod := t.TempDir()
		if wasBound {
			bindAt(t, d.Mount, pod, false)
		}
		bindAt(t, d.Mount, pod, true)
		table, err := fsmount.OwnTable()
		must(t, err)
		if got := table.At(pod).Options; !strings.HasPrefix(got, "ro,nosuid,nodev,noexec") {
			t.Errorf("already bound %v: mount options are %s", wasBound, got)
		}
		must(t, fsmount.Unmount(pod, 0))
	}
	device, err := m.ReadOnlyDevice(t.Context(), d.Name)
	must(t, err)
	if again, err := m.ReadOnlyDevice(t.Context(), d.Name); again != device || err != nil {
		t.Errorf("second ReadOnlyDevice = %s, %v, want %s", again, err, device)
	}
	if err := os.WriteFile(device, make([]byte, 4096), 0); err == nil {
		t.Error("a write to the read-only device succeeded")
	}
	must(t, d.removeDevice(t.Context(), nil))
	polltest.Await(t, "both loop devices are gone", func() bool { return len(d.fuseDevice().Devices()) == 0 })
}

func TestTrimWithoutDiscard(t *testing.T) {
	m, d, image := loopDisk(t, "ext4")
	d = mountAt(t, m, d, t.TempDir(), "nodiscard")
	allocated := func() int64 {
		mustRun(t, "sync", "--file-system", d.Mount)
		var stat unix.Stat_t
		must(t, unix.Stat(image, &stat))
		return stat.Blocks * 512
	}
	must(t, os.WriteFile(d.Mount+"/file", make([]byte, 16<<20), 0o600))
	full := allocated()
	must(t, os.Remove(d.Mount+"/file"))
	if allocated() < full {
		t.Fatal("nodiscard did not override the default")
	}
	must(t, m.trim(t.Context()))
	if freed := full - allocated(); freed < 15<<20 {
		t.Errorf("trim freed %d bytes of a 16 MiB file", freed)
	}
}

func TestSeveralSignatures(t *testing.T) {
	_, d, _ := loopDisk(t, "btrfs")
	_, _, other := loopDisk(t, "ext4")
	mustRun(t, "dd", "if="+other, "of="+d.Device, "bs=4096", "count=1", "conv=fsync")
	must(t, d.verifyFileSystem(t.Context(), ""))
	if err := d.verifyFileSystem(t.Context(), "ext4"); !errors.Is(err, ErrOtherFileSystem) || !strings.Contains(err.Error(), "several signatures") {
		t.Errorf("verify ext4: %v, want an error about several signatures", err)
	}

	t.Setenv("PATH", "")
	defer func(dirs []string) { program.SystemPath = dirs }(program.SystemPath)
	program.SystemPath = nil
	if _, err := signature.Probe(t.Context(), d.Device, "TYPE"); !errors.Is(err, signature.ErrAmbivalent) {
		t.Errorf("without blkid: %v, want %v", err, signature.ErrAmbivalent)
	}
}

func TestLinks(t *testing.T) {
	needFuse(t)
	dir := "/" + uuid.NewString()
	var disks []Disk
	for _, volume := range []string{"/db.new", "/db", "/" + strings.Repeat("a ", 127), "/" + strings.Repeat("b", 255), strings.Repeat("/c d", 1000)} {
		d := Disk{Name: NameOf(dir + volume), ID: uuid.NewString(), Device: os.DevNull}
		defer d.unlink()
		must(t, d.link())
		disks = append(disks, d)
	}
	must(t, Disk{Name: NameOf(dir + "/db/below")}.unlink()) // must not remove the link of /db
	for _, d := range disks {
		_, err := os.Stat(d.Path())
		must(t, errors.Join(err, d.unlink()))
	}
	if _, err := os.Lstat(links + dir); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the directory of the links is left: %v", err)
	}
}

// An idle copy of a staging mount does not keep its disk, even after an interrupted unmount. Not
// parallel: the new namespace would copy the mounts of other tests.
func TestCopyOfAStagingMount(t *testing.T) {
	for _, interrupted := range []bool{false, true} {
		m, d, _ := loopDisk(t, "ext4")
		d = mountAt(t, m, d, t.TempDir())
		d.staged = true
		agent := func(dir string) (stop func()) {
			cmd := exec.Command("sleep", "600")
			cmd.Dir, cmd.SysProcAttr = dir, &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
			return background(t, cmd)
		}
		stop := agent(d.Mount)
		if err := d.removeDevice(t.Context(), nil); !errors.Is(err, ErrInUse) {
			t.Fatalf("while a process uses the copy: %v, want ErrInUse", err)
		}
		stop()
		stop = agent("/")
		if interrupted {
			must(t, fsmount.Unmount(d.Mount, 0))
		}
		must(t, d.removeDevice(t.Context(), nil))
		stop()
		if _, err := os.Stat(d.Mount); err != nil {
			t.Errorf("the mount point is gone: %v", err)
		}
	}
}

// Talos has the programs of its file systems, but no util-linux. Not parallel: it changes the search path.
func TestWithoutUtilLinux(t *testing.T) {
	for kind := range fileSystems {
		t.Run(kind, func(t *testing.T) {
			m, d, _ := loopDisk(t, kind)
			t.Setenv("PATH", "")
			defer func(dirs []string) { program.SystemPath = dirs }(program.SystemPath)
			program.SystemPath = nil
			if missing := fmt.Sprint(Missing(false, kind)); !strings.Contains(missing, "mkfs."+kind+" is not installed") {
				t.Errorf("Missing = %s", missing)
			}
			must(t, d.verifyFileSystem(t.Context(), kind))
			if err := m.Mount(t.Context(), d.Name, t.TempDir(), "noatim"); !errors.Is(err, ErrMountFailed) {
				t.Errorf("with an invalid option: %v, want ErrMountFailed", err)
			}
			d = mountAt(t, m, d, t.TempDir(), "defaults,ro,rw,nosuid", "noatime,x-comment")
			_, own, err := d.mounts()
			must(t, err)
			if own.Options != "rw,nosuid,noatime" || !fsmount.HasOption(own.VFSOptions, "discard") {
				t.Errorf("mount options are %s and %s", own.Options, own.VFSOptions)
			}
			if idle, err := m.Idle(); idle || err != nil {
				t.Errorf("Idle while mounted = %v, %v", idle, err)
			}
			must(t, d.unmount(t.Context()))
			_, err = m.ReadOnlyDevice(t.Context(), d.Name)
			must(t, err)
			must(t, blockdevice.Discard(t.Context(), d.Device))
			if err := d.verifyFileSystem(t.Context(), kind); !errors.Is(err, ErrHasData) {
				t.Errorf("after a discard: %v, want no file system", err)
			}
		})
	}
}
