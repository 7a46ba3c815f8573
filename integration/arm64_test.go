package integration

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

var withARM64 = flag.Bool("arm64", false, "run the tests on an emulated arm64 machine; takes minutes")

// arm64Machine resembles a Raspberry Pi 5. With -icount its clock counts instructions, so slow emulation causes no timeouts.
// Emulation keeps the host's order of memory accesses, so on amd64 it cannot show a missing barrier.
var arm64Machine = emulatedMachine{
	qemu: "qemu-system-aarch64",
	options: []string{
		"-M", "virt", "-cpu", "cortex-a76", "-m", "4096", "-icount", "shift=0",
		"-device", "virtio-rng-pci", "-device", "virtio-serial-pci", "-device", "virtconsole,chardev=log",
	},
	// The kernel's self-tests and its clearing of memory are slow to emulate.
	arguments: "console=ttyAMA0 cryptomgr.notests init_on_alloc=0 transparent_hugepage=never",
	timeout:   time.Hour,
}

// TestARM64 runs the scripts in kernel/arm64 on an emulated machine with pages of 16 KiB.
func TestARM64(t *testing.T) {
	if !*withARM64 {
		t.Skip("takes minutes: make test-arm64")
	}
	need(t, arm64Machine.qemu, "apt-get", "cpio", "modprobe", "xz", "mkfs.ext4", "nbdcopy")
	if os.Getuid() != 0 {
		t.Fatal("mounting the guest's drive needs root")
	}

	dir := runBuild(t, "kernel/arm64/build", "trixie")
	beginAllSmall(t, filepath.Join(dir, "root", "small"))
	sample := filepath.Join(dir, "root", "sample")
	writeSample(t, sample)

	t.Run("disks", func(t *testing.T) {
		t.Parallel()
		drive := sparseFile(t)
		runGuest(t, arm64Machine, dir, "disks", []string{"-drive", "format=raw,if=virtio,cache=unsafe,file=" + drive})
		if !t.Failed() {
			continueOnHost(t, drive, sample)
		}
	})
	t.Run("store", func(t *testing.T) {
		t.Parallel()
		runGuest(t, arm64Machine, dir, "store", nil)
	})
}

// writeSample creates a file of 2 MiB in which all blocks differ.
func writeSample(t *testing.T, path string) {
	var content []byte
	for line := 0; len(content) < 2<<20; line++ {
		content = fmt.Appendf(content, "%015d\n", line)
	}
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
}

// continueOnHost starts the cluster on the guest's drive. The file system of each volume must mount, and have the sample.
func continueOnHost(t *testing.T, drive, sample string) {
	mounted := mountImage(t, drive)
	c := start(t, mounted)
	for _, export := range []string{"/ext4", "/ext4@before", "/xfs", "/btrfs"} {
		image := filepath.Join(t.TempDir(), "image")
		runTool(t, "nbdcopy", c.URI(export), image)
		runTool(t, "cmp", sample, filepath.Join(mountImage(t, image), "sample"))
	}

	// The host also changes the databases, which have the guest's page size, and opens them again.
	runTool(t, binary, "clone", "create", "/ext4@before", "/clone", "--servers", c.Server(0), "--user", "root")
	runTool(t, "nbdcopy", "--flush", sample, c.URI("/clone"))
	if _, err := c.Stop(); err != nil {
		t.Fatal(err)
	}
	c = start(t, mounted)
	image := filepath.Join(t.TempDir(), "image")
	runTool(t, "nbdcopy", c.URI("/clone"), image)
	runTool(t, "cmp", "--bytes=2M", sample, image)
	runTool(t, binary, "copyset", "verify", "--servers", c.Server(0))
}

// mountImage mounts the file system in a file until the test ends, and returns its directory.
func mountImage(t *testing.T, image string) string {
	t.Helper()
	dir := t.TempDir()
	runTool(t, "mount", "-o", "loop", image, dir)
	t.Cleanup(func() {
		if err := syscall.Unmount(dir, syscall.MNT_DETACH); err != nil {
			t.Errorf("unmount %s: %v", dir, err)
		}
	})
	return dir
}

// runTool fails the test unless a program succeeds.
func runTool(t *testing.T, tool string, args ...string) {
	t.Helper()
	if _, err := run(testContext(t, 5*time.Minute), "", tool, args...); err != nil {
		t.Fatal(err)
	}
}
