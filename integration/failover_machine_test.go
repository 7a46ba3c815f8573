package integration

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/launch"
)

// isolatedLogs is the environment variable that names the directory for the logs of an isolated test.
const isolatedLogs = "LOCALSNAP_TEST_ISOLATED_LOGS"

// initScript runs a test as the child of a PID namespace's first process, which reaps the orphans. It thaws the
// test's file systems however the test ends, because a process that waits for a frozen one cannot be killed.
const initScript = `
mount -t proc proc /proc && mount -t tmpfs tmpfs /run && mount -t tmpfs tmpfs "$TMPDIR" || exit
trap 'findmnt -nlt ext4 -o TARGET | grep "^$TMPDIR/" | xargs -rn1 fsfreeze --unfreeze 2>/dev/null' EXIT
trap exit INT TERM
"$@" &
wait $!`

// isolateMachines is like isolate, but also gives the test its own network and processes, and a temporary directory
// in memory. The kernel removes all that with the test. The flags of -failover are passed on, and -artifacts keeps the logs.
func isolateMachines(t *testing.T) bool {
	t.Helper()
	if os.Getenv(isolatedBinary) != "" {
		return true
	}

	args := []string{"-c", initScript, "init", os.Args[0], "-test.v", "-test.run=^" + t.Name() + "$", fmt.Sprint("-test.short=", testing.Short())}
	flag.Visit(func(f *flag.Flag) {
		if strings.HasPrefix(f.Name, "failover-") {
			args = append(args, "-"+f.Name+"="+f.Value.String())
		}
	})
	tmp, err := os.MkdirTemp("", "") // the path of t.TempDir is too long for Unix sockets
	if err != nil {
		t.Fatal(err)
	}
	defer os.Remove(tmp)

	cmd := exec.Command("sh", args...)
	cmd.Env = append(os.Environ(), isolatedBinary+"="+binary, isolatedLogs+"="+t.ArtifactDir(), "TMPDIR="+tmp, "PATH="+os.Getenv("PATH")+":/usr/sbin:/sbin")
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGTERM,
	}
	if err := cmd.Run(); err != nil {
		t.Error(err)
	}
	return false
}

// shell runs a script, and ends the test if it fails.
func shell(t *testing.T, format string, args ...any) {
	t.Helper()
	if _, err := run(context.Background(), "", "sh", "-ec", fmt.Sprintf(format, args...)); err != nil { // also during the cleanup
		t.Fatal(err)
	}
}

// ownAddress is the address of the test's own namespace, which has the bridge, the balancer and the clients.
const ownAddress = "10.77.0.100"

func createBridge(t *testing.T) {
	shell(t, "ip link set lo up; ip link add lan address 02:00:00:00:01:00 type bridge; ip link set lan up; ip addr add %s/24 dev lan", ownAddress)
}

// A lanMachine is a network namespace on the bridge, in which one process of localsnap runs.
type lanMachine struct {
	t             *testing.T
	name, address string
	socket        string // of its gateway
	args          []string
	process       *launch.Process
	log           *gatedLog

	system, drive *loopDisk // nil unless it is a node
}

func newLANMachine(t *testing.T, number int, dir string) *lanMachine {
	m := &lanMachine{t: t, name: fmt.Sprint("m", number), address: fmt.Sprint("10.77.0.", number)}
	m.socket = filepath.Join(dir, m.name+".sock")
	m.log = newGatedLog(t, filepath.Join(os.Getenv(isolatedLogs), m.name+".log"))
	shell(t, `ip netns add %[1]s; ip link add %[1]s type veth peer name lan netns %[1]s; ip link set %[1]s master lan up
		ip -n %[1]s addr add %[2]s/24 dev lan; ip -n %[1]s link set lan up; ip -n %[1]s link set lo up`, m.name, m.address)
	return m
}

// start starts the machine's process. Unlike ip netns exec, nsenter keeps no copies of the other machines' mounts.
func (m *lanMachine) start(flags ...string) {
	m.t.Helper()
	cmd := exec.Command("nsenter", slices.Concat([]string{"--net=/run/netns/" + m.name, binary}, m.args, flags)...)
	cmd.Env = append(os.Environ(), "LOCALSNAP_MANAGER=test")
	cmd.Stdout, cmd.Stderr = m.log.input, m.log.input

	process, err := launch.Start(cmd, "")
	if err != nil {
		m.t.Fatal(err)
	}
	m.process = process
}

func (m *lanMachine) signal(s os.Signal) {
	m.t.Helper()
	if err := m.process.Signal(s); err != nil {
		m.t.Fatalf("signal %s: %v", m.name, err)
	}
}

// stop ends the machine's process as a service manager does.
func (m *lanMachine) stop() {
	m.t.Helper()
	m.signal(syscall.SIGTERM)
	if err := m.process.Wait(); err != nil {
		m.t.Fatalf("stop %s: %v", m.name, err)
	}
}

func (m *lanMachine) unplug() { shell(m.t, "ip link set %s nomaster", m.name) }

func (m *lanMachine) plug() {
	shell(m.t, "ip link set %[1]s master lan; ip neigh flush dev lan; ip -n %[1]s neigh flush dev lan", m.name)
}

// dropOnBridge silently drops the packets that match one of some rules of nftables, until the call of heal.
// The senders notice nothing, as they would if their own firewall dropped the packets.
func dropOnBridge(t *testing.T, matches ...string) (heal func()) {
	t.Helper()
	rules := strings.Join(matches, " drop; ") + " drop"
	shell(t, `nft 'table bridge cut { chain in { type filter hook prerouting priority 0; %[1]s; };
		chain out { type filter hook output priority 0; %[1]s; }; }'`, rules)
	return func() { shell(t, "nft delete table bridge cut") }
}

// A loopDisk is a file system on a loop device.
type loopDisk struct {
	t          *testing.T
	image, dir string
}

func newLoopDisk(t *testing.T, dir, size string) *loopDisk {
	d := &loopDisk{t: t, image: filepath.Join(t.TempDir(), "image"), dir: dir}
	shell(t, "mkdir -p %s; mkfs.ext4 -q -m0 %s %s", d.dir, d.image, size)
	d.mount()
	t.Cleanup(func() { shell(t, "fsfreeze --unfreeze %[1]s || true; umount --lazy %[1]s", d.dir) })
	shell(t, "rmdir %s/lost+found", d.dir)
	return d
}

func (d *loopDisk) mount() { shell(d.t, "mount -o loop,discard %s %s", d.image, d.dir) }

// losePower unmounts the file system without the writes that are not flushed.
func (d *loopDisk) losePower() {
	const shutdown, noLogFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN and EXT4_GOING_FLAGS_NOLOGFLUSH
	root, err := os.Open(d.dir)
	if err == nil {
		err = errors.Join(unix.IoctlSetPointerInt(int(root.Fd()), shutdown, noLogFlush), root.Close())
	}
	if err != nil {
		d.t.Fatal(err)
	}
	shell(d.t, "umount %s", d.dir)
}

// hang makes all writes wait until the call of end.
func (d *loopDisk) hang() (end func()) {
	shell(d.t, "fsfreeze --freeze %s", d.dir)
	end = sync.OnceFunc(func() { shell(d.t, "fsfreeze --unfreeze %s", d.dir) })
	d.t.Cleanup(end) // before the processes are killed
	return end
}

// fill takes all free space until the call of end.
func (d *loopDisk) fill() (end func()) {
	shell(d.t, "cat /dev/zero >%[1]s/filler 2>&1 || true; sync -f %[1]s; cat /dev/zero >>%[1]s/filler 2>&1 || true", d.dir)
	return func() { shell(d.t, "rm %s/filler", d.dir) }
}

// A gatedLog copies a small pipe to a file, unless it is blocked.
type gatedLog struct {
	input *os.File
	file  *os.File
	gate  sync.Mutex
}

func newGatedLog(t *testing.T, path string) *gatedLog {
	file, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	output, input, err := os.Pipe()
	if err == nil {
		_, err = unix.FcntlInt(input.Fd(), unix.F_SETPIPE_SZ, os.Getpagesize())
	}
	if err != nil {
		t.Fatal(err)
	}

	l := &gatedLog{input: input, file: file}
	var copying sync.WaitGroup
	copying.Go(func() { _, _ = io.Copy(l, output) }) // it ends when output is closed
	t.Cleanup(func() {
		input.Close()
		output.Close()
		copying.Wait()
		file.Close()
	})
	return l
}

func (l *gatedLog) Write(p []byte) (int, error) {
	l.gate.Lock()
	defer l.gate.Unlock()
	return l.file.Write(p)
}

// block stops reading the pipe until the call of end.
func (l *gatedLog) block(t *testing.T) (end func()) {
	l.gate.Lock()
	end = sync.OnceFunc(l.gate.Unlock)
	t.Cleanup(end)
	return end
}
