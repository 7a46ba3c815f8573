package integration

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

var withKernel = flag.Bool("kernel", false, "run the tests that need virtual machines and systemd containers; takes minutes")

var kernelSuites = flag.String("kernels", "bookworm "+newestSuite, "the Debian suites whose kernels TestKernel boots, separated by spaces")

// newestSuite is the Debian suite with the newest kernel.
const newestSuite = "trixie-backports"

var kernelKills = flag.Int("kills", 3, "how often TestKernel's job reconnect kills the gateway and the watcher")

// guestTimeout bounds the wall-clock time of one virtual machine on a busy host without KVM.
const guestTimeout = 30 * time.Minute

// An emulatedMachine is a kind of virtual machine.
type emulatedMachine struct {
	qemu      string        // the program
	options   []string      // of QEMU; they must give the guest the character device "log"
	arguments string        // of the kernel
	timeout   time.Duration // of one job
}

var amd64Machine = emulatedMachine{
	qemu:      "qemu-system-x86_64",
	options:   []string{"-M", "q35", "-cpu", "max", "-serial", "chardev:log"},
	arguments: "console=ttyS0",
	timeout:   guestTimeout,
}

// kernelTrouble matches the kernel's reports of a failing disk or a stuck machine.
var kernelTrouble = regexp.MustCompile(`I/O error|EXT4-fs error|blocked for more than|Out of memory`)

// TestKernel attaches volumes with the nbd driver of each kernel that -kernels selects.
func TestKernel(t *testing.T) {
	if !*withKernel {
		t.Skip("takes minutes: make test-kernel")
	}
	t.Parallel()
	suites := strings.Fields(*kernelSuites)
	if len(suites) == 0 {
		t.Fatal("-kernels names no suite")
	}
	for _, suite := range suites {
		t.Run(suite, func(t *testing.T) { testKernel(t, suite) })
	}
}

// testKernel boots a virtual machine for each subtest, which runs the script of the same name in the directory kernel.
func testKernel(t *testing.T, suite string) {
	dir := buildGuest(t, suite)
	// Small journals save the chunkservers from zeroing hundreds of MiB at each boot.
	for i := range chunkservers {
		beginSmall(t, filepath.Join(dir, "root", "small", fmt.Sprint("c", i+1)))
	}
	// The clusters of these jobs run on the host, in the namespaces of package nemesis.
	for _, outsider := range []struct{ job, tests string }{
		{"outsider", "^TestRemotePostgres$/haproxy"},
		{"docker", "^TestRemoteDockerPlugin$"},
		{"runner", "^(TestRunnerStaysClean|TestRunPrivateCopy|TestRunSaves|TestRunReadsAhead)$/remote"},
		{"local-runner", "^(TestRunPrivateCopy|TestRunSaves|TestLocalJobNeverHangs|TestJobGenerations)$/local"},
	} {
		t.Run(outsider.job, func(t *testing.T) {
			out, err := run(testContext(t, guestTimeout), "", "go", "test", "-v", "-count=1", "-timeout=0", "./nemesis",
				"-run="+outsider.tests, "-long", "-generations=6", "-guest="+dir)
			if err != nil {
				t.Fatal(err)
			}
			t.Log(out)
		})
	}
	for _, guest := range []struct {
		job     string
		options []string
	}{
		{"mounts", []string{"-m", "1536"}},
		{"full", []string{"-m", "2560"}},
		{"encryption", []string{"-m", "1536"}},
		{"move", []string{"-m", "1024"}},
		{"smart", []string{
			"-m", "1024",
			"-blockdev", "driver=file,node-name=good,filename=" + sparseFile(t), "-device", "nvme,drive=good,serial=GOOD",
			"-blockdev", "driver=file,node-name=worn,filename=" + sparseFile(t), "-device", "nvme,drive=worn,serial=WORN,smart_critical_warning=4",
		}},
		{"lvm", []string{"-m", "1024"}},
		{"proxmox", []string{"-m", "1024"}},
		// With -icount the guest's clock counts instructions. Emulation is slower, but measured
		// times do not depend on the host's load.
		{"reconnect", []string{"-m", "1024", "-icount", "shift=1"}}, // on a slower CPU, its fences delay the heartbeats
		{"signals", []string{"-m", "1024", "-icount", "shift=1"}},
		{"pressure", []string{"-m", "512", "-icount", "shift=2"}},
		{"disks", []string{"-m", "1024", "-icount", "shift=2"}},
		{"streams", []string{"-m", "1024", "-icount", "shift=2"}},
	} {
		t.Run(guest.job, func(t *testing.T) {
			t.Parallel()
			runGuest(t, amd64Machine, dir, guest.job, guest.options)
		})
	}
}

// sparseFile returns the path of an empty image of 4 GiB.
func sparseFile(t *testing.T) string {
	path := filepath.Join(t.TempDir(), "drive")
	if err := errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, 4<<30)); err != nil {
		t.Fatal(err)
	}
	return path
}

// buildGuest builds a virtual machine with the kernel of a Debian suite, and returns its directory.
func buildGuest(t *testing.T, suite string) string {
	need(t, "qemu-system-x86_64", "busybox", "cpio", "modprobe", "curl", "fio", "apt-get", "xz", "mkfs.xfs", "mkfs.btrfs", "cryptsetup", "udevadm", "lvm", "mdadm", "sfdisk", "smartctl", "pg_ctlcluster")
	return runBuild(t, "kernel/build", suite)
}

// runBuild runs a script that builds a virtual machine, and returns the machine's directory.
func runBuild(t *testing.T, script, suite string) string {
	dir := t.TempDir()
	build := exec.CommandContext(t.Context(), script)
	build.Env = append(os.Environ(), "DIR="+dir, "BINARY="+binary, "SUITE="+suite)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the virtual machine: %v\n%s", err, out)
	}
	return dir
}

// runGuest boots the virtual machine built in dir, and fails unless it completes the job.
func runGuest(t *testing.T, machine emulatedMachine, dir, job string, options []string) {
	ctx := testContext(t, machine.timeout)
	image, roleLog := filepath.Join(t.TempDir(), "image"), filepath.Join(t.TempDir(), "roles.log")
	if _, err := run(ctx, dir, "mkfs.ext4", "-q", "-O", "^has_journal", "-d", "root", image, "24G"); err != nil {
		t.Fatal(err)
	}
	arguments := fmt.Sprintf("%s quiet panic=-1 mitigations=off job=%s kills=%d", machine.arguments, job, *kernelKills)
	qemu := exec.CommandContext(ctx, machine.qemu, "-smp", "1",
		"-nodefaults", "-no-reboot", "-display", "none", "-serial", "stdio", "-chardev", "file,id=log,path="+roleLog,
		"-kernel", "vmlinuz", "-initrd", "initrd", "-append", arguments,
		"-drive", "format=raw,if=virtio,cache=unsafe,file="+image)
	qemu.Args, qemu.Dir = slices.Concat(qemu.Args, machine.options, options), dir
	console, err := qemu.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	qemu.Stderr = qemu.Stdout
	if err := qemu.Start(); err != nil {
		t.Fatal(err)
	}
	finished, expectErrors := false, false
	for lines := bufio.NewScanner(console); lines.Scan(); {
		line := strings.TrimRight(lines.Text(), "\r")
		t.Log(line)
		switch {
		case strings.Contains(line, "== I/O errors are expected"):
			expectErrors = true
		case strings.Contains(line, "== I/O errors are unexpected"):
			expectErrors = false
		case strings.Contains(line, "== the end"):
			finished = true
		case finished: // the power-off fails the writes of roles that still run
		case !expectErrors && kernelTrouble.MatchString(line):
			t.Errorf("the kernel reports: %s", line)
		}
	}
	if err := qemu.Wait(); err != nil {
		t.Errorf("QEMU: %v (timeout: %v)", err, context.Cause(ctx))
	} else if !finished {
		t.Error("the guest stopped before the end of its script")
	}
	if t.Failed() {
		text, err := os.ReadFile(roleLog)
		if err != nil {
			t.Fatal(err)
		}
		keepLog(t, string(text))
	}
}

// keepLog saves the log of a failed test in a file that outlives the test, and prints its end.
func keepLog(t *testing.T, text string) {
	t.Helper()
	lines := strings.Split(text, "\n")
	t.Logf("end of the roles' log:\n%s", strings.Join(lines[max(0, len(lines)-40):], "\n"))
	file, err := os.CreateTemp("", "localsnap-"+strings.ReplaceAll(t.Name(), "/", "-")+"-*.log")
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	if _, err := file.WriteString(text); err != nil {
		t.Fatal(err)
	}
	t.Logf("the complete log is in %s", file.Name())
}
