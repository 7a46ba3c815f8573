// Package mounts tests "localsnap attach", the CSI driver and the Docker plugin
// with real disks and file systems.
//
// By default it builds localsnap, starts a cluster and uses --fuse. The compiled
// test needs no Go toolchain if -binary is set, so "make test-kernel" runs it in
// a virtual machine with -nbd.
package mounts

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

var (
	binary  = flag.String("binary", "", "path of localsnap; by default it is built")
	withNBD = flag.Bool("nbd", false, "use the kernel's nbd driver instead of --fuse")
	all     = flag.Bool("all", false, "run all 27 combinations of TestMounts, as -nbd does")
	servers = flag.String("servers", "", "address of a running cluster; by default one is started")
	gateway = flag.String("gateway", "", "gateway socket of the cluster at -servers")
)

const (
	user = "root"
	gib  = 1 << 30

	// waitLimit bounds each wait. It allows for an emulated machine.
	waitLimit = 3 * time.Minute
	// inNamespace is set in the environment of the re-executed test.
	inNamespace = "LOCALSNAP_TEST_NAMESPACE"
)

var api *client.Client

func TestMain(m *testing.M) {
	flag.Parse()
	if tier.Quick() {
		os.Exit(m.Run()) // newMachine skips each test
	}
	if need := missing(); need != "" {
		if *withNBD {
			fmt.Fprintln(os.Stderr, "the tests need", need)
			os.Exit(1)
		}
		os.Exit(m.Run()) // newMachine skips each test
	}
	run := reexec
	if os.Getenv(inNamespace) != "" {
		run = func() error { return runTests(m) }
	}
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// missing returns a need of the tests that this machine does not meet, or "".
func missing() string {
	if os.Geteuid() != 0 {
		return "root"
	}
	tools := []string{"mkfs.ext4", "mkfs.xfs", "mkfs.btrfs"}
	if !*withNBD {
		tools = append(tools, "nbdfuse", "qemu-nbd")
	}
	for _, tool := range tools {
		if _, err := integration.LookPath(tool); err != nil {
			return tool
		}
	}
	return ""
}

// reexec runs this program in a private mount namespace, so that no mount outlives it.
func reexec() error {
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Env = append(os.Environ(), inNamespace+"=1")
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
	return cmd.Run()
}

func runTests(m *testing.M) error {
	if err := dropForeignDisks(); err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "localsnap-mounts-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if *binary == "" {
		*binary = filepath.Join(dir, "localsnap")
		if err := integration.Build(*binary); err != nil {
			return err
		}
	}
	if *servers == "" {
		stop, err := startCluster(dir)
		if err != nil {
			return err
		}
		defer stop()
	}
	api = client.New(*servers)
	if m.Run() != 0 {
		return errors.New("tests failed")
	}
	return nil
}

// dropForeignDisks unmounts this namespace's copies of the disks of other
// tests, which could not be detached otherwise.
func dropForeignDisks() error {
	mounts, err := mountinfo.GetMounts(mountinfo.PrefixFilter(os.TempDir()))
	for _, m := range mounts {
		if m.Mountpoint != os.TempDir() && (strings.HasPrefix(m.Source, "/dev/loop") || strings.HasPrefix(m.Source, "/dev/nbd")) {
			_ = unix.Unmount(m.Mountpoint, unix.MNT_DETACH) // may be gone with its parent
		}
	}
	return err
}

// startCluster starts "localsnap dev" and sets -servers and -gateway.
func startCluster(dir string) (stop func(), err error) {
	port, err := launch.FreePorts()
	if err != nil {
		return nil, err
	}
	data := filepath.Join(dir, "data")
	for i := range 3 {
		if err := integration.BeginSmall(filepath.Join(data, fmt.Sprint("chunkserver", i+1))); err != nil {
			return nil, err
		}
	}
	*servers, *gateway = fmt.Sprint("127.0.0.1:", port), filepath.Join(data, "nbd.sock")
	dev := exec.Command(*binary, "dev", "--data", data, "--api-port", strconv.Itoa(port), "--nbd-port", strconv.Itoa(port+40))
	stop, err = startDaemon(dev, *gateway, filepath.Join(dir, "dev.log"))
	if err != nil {
		return nil, err
	}
	if err := eventually(func() error {
		return exec.Command(*binary, "volume", "list", "--servers", *servers, "--user", user).Run()
	}); err != nil {
		stop()
		return nil, err
	}
	return stop, nil
}

// startDaemon starts cmd and waits until it listens on socket. Stop kills it.
func startDaemon(cmd *exec.Cmd, socket, logFile string) (stop func(), err error) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: unix.SIGKILL}
	daemon, err := launch.Start(cmd, logFile)
	if err != nil {
		return nil, err
	}
	stop = daemon.Kill
	if err := eventually(func() error {
		conn, err := net.Dial("unix", socket)
		if err == nil {
			conn.Close()
		}
		return err
	}); err != nil {
		stop()
		return nil, fmt.Errorf("%w\n%s", err, integration.Tail(logFile))
	}
	return stop, nil
}

// eventually calls try until it succeeds or waitLimit has passed, and returns its last error.
func eventually(try func() error) error {
	ctx, cancel := context.WithTimeout(context.Background(), waitLimit)
	defer cancel()
	for pause := 5 * time.Millisecond; ; pause = min(2*pause, time.Second) {
		if err := try(); err == nil || ctx.Err() != nil {
			return err
		}
		time.Sleep(pause)
	}
}
