package nemesis

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/localsnap/localsnap/integration"
	"github.com/localsnap/localsnap/integration/internal/modeldrive"
	"github.com/localsnap/localsnap/integration/testkit/testneed"
	"github.com/localsnap/localsnap/integration/testkit/testseed"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var long = flag.Bool("long", false, "run the stories that take minutes, with the limits that are promised")

var seed = testseed.Flag("seed", "of the users' requests and the faults")

// These name the localsnap to run, and that of the previous version, to the test
// process that has namespaces of its own.
const (
	binaryVariable   = "LOCALSNAP_NEMESIS_BINARY"
	previousVariable = "LOCALSNAP_NEMESIS_PREVIOUS"
)

// tools are what the fleet and its clients need beside localsnap.
var tools = []string{"ip", "tc", "nft", "fio", "mkfs.ext4", "mount", "haproxy", "qemu-nbd"}

// TestMain runs the tests as the first process of namespaces of their own:
// the kernel removes processes, networks and mounts with them.
func TestMain(m *testing.M) {
	modeldrive.ServeIfChild()
	if encoded := os.Getenv(delayedVariable); encoded != "" {
		fmt.Fprintln(os.Stderr, runDelayed(encoded))
		os.Exit(1)
	}
	if len(os.Args) > 3 && os.Args[1] == shiftArgument {
		fmt.Fprintln(os.Stderr, "the command has ended:", runShifted(os.Args[2], os.Args[3:]))
		os.Exit(1)
	}
	flag.Parse()
	if os.Getenv(binaryVariable) != "" {
		if err := settle(); err != nil {
			fmt.Fprintln(os.Stderr, "prepare the namespaces:", err)
			os.Exit(1)
		}
		os.Exit(m.Run())
	}
	if tier.Quick() || missing() != "" {
		os.Exit(m.Run()) // needNamespaces skips the tests that need the namespaces
	}
	code, err := runInside()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
	os.Exit(code)
}

// runInside builds localsnap and runs this program again in new namespaces. These have
// no network by which a build could get modules.
func runInside() (int, error) {
	dir, err := os.MkdirTemp("", "nemesis-")
	if err != nil {
		return 1, err
	}
	defer os.RemoveAll(dir)
	binary := filepath.Join(dir, "localsnap")
	if err := integration.Build(binary); err != nil {
		return 1, err
	}
	old := filepath.Join(dir, "previous")
	if *previous != "" {
		if err := integration.BuildCommit(*previous, old); err != nil {
			return 1, err
		}
	}
	self, err := os.Executable()
	if err != nil {
		return 1, err
	}
	runtime.LockOSThread() // the child dies with the thread that started it
	// The first process of a PID namespace inherits all orphans. A shell reaps them, but this program would not.
	inside := exec.Command("sh", append([]string{"-c", `"$0" "$@"; exit`, self}, os.Args[1:]...)...)
	others := func(variable string) bool { return strings.HasPrefix(variable, "LOCALSNAP_") } // which name another cluster
	inside.Env = append(slices.DeleteFunc(os.Environ(), others), binaryVariable+"="+binary, previousVariable+"="+old, "TMPDIR="+dir)
	inside.Env = append(inside.Env, tier.Variable+"="+os.Getenv(tier.Variable))
	inside.Stdin, inside.Stdout, inside.Stderr = os.Stdin, os.Stdout, os.Stderr
	inside.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWPID | syscall.CLONE_NEWNET,
		Pdeathsig:  syscall.SIGKILL,
	}
	err = inside.Run()
	var exit *exec.ExitError
	if errors.As(err, &exit) && exit.ExitCode() > 0 {
		return exit.ExitCode(), nil
	}
	if err != nil {
		return 1, err
	}
	return 0, nil
}

// settle makes the new mount namespace independent of the machine's, with its
// own list of processes and of network namespaces.
func settle() error {
	if err := syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""); err != nil {
		return err
	}
	if err := syscall.Mount("proc", "/proc", "proc", 0, ""); err != nil {
		return err
	}
	const named = "/run/netns" // where ip keeps them
	if err := os.MkdirAll(named, 0o755); err != nil {
		return err
	}
	if err := syscall.Mount("tmpfs", named, "tmpfs", 0, ""); err != nil {
		return err
	}
	return ip("link", "set", "lo", "up")
}

// missing says what the machine lacks for namespaces, or "".
func missing() string {
	var lacks []string
	if os.Getuid() != 0 {
		lacks = append(lacks, "root's rights")
	}
	for _, tool := range tools {
		if _, err := integration.LookPath(tool); err != nil {
			lacks = append(lacks, tool)
		}
	}
	return strings.Join(lacks, ", ")
}

// needNamespaces skips the test if the machine lacks root or a tool. In CI it fails instead.
func needNamespaces(t *testing.T) {
	t.Helper()
	testneed.Root(t)
	testneed.Programs(t, tools...)
}

func needLong(t *testing.T) {
	t.Helper()
	if !*long {
		t.Skip("takes minutes: -long, as make chaos says")
	}
}
