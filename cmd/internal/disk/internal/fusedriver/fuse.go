// Package fusedriver turns an NBD export into a block device with nbdfuse, qemu-nbd and a loop device.
package fusedriver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/fsmount"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/loopdevice"
	"github.com/localsnap/localsnap/internal/program"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A Device is a block device that works without the kernel's nbd driver: nbdfuse presents the export as a file,
// which backs a loop device. qemu-nbd sits between nbdfuse and the gateway and queues requests
// while the gateway is down.
//
// # Limits
//
//   - If nbdfuse or qemu-nbd is killed, all I/O fails.
//   - The disk keeps its size until it is attached again.
//   - Latency and memory use are higher.
type Device struct {
	ID     string // unique; it names the directory of nbdfuse
	Export string // the export's name without options, by which the helpers are found; empty if there can be none

	// Only a new device needs these fields.
	Gateway     string // a socket path or HOST:PORT
	ReadOnly    bool
	SectorSize  int           // zero means 512
	OutageLimit time.Duration // how long a request waits for a connection
}

const (
	// fuseStart limits how long the helper programs may take to open the volume.
	fuseStart = 40 * time.Second
	// fusePoll is the longest pause between two checks whether they have.
	fusePoll = 20 * time.Millisecond
)

// dir returns the mount point of a disk's nbdfuse, which contains one file, "volume".
func (d Device) dir() string { return "/run/localsnap/disks/" + d.ID }

// Check returns an error unless this machine has the programs and the kernel modules.
func Check() error {
	for _, name := range []string{"nbdfuse", "qemu-nbd", "losetup", "setsid"} {
		if _, err := program.Find(name); err != nil {
			return fmt.Errorf("%w: --fuse needs the Debian packages libnbd-bin, qemu-utils, mount and util-linux", err)
		}
	}
	for _, device := range []string{"/dev/fuse", "/dev/loop-control"} {
		if _, err := os.Stat(device); err != nil {
			return fmt.Errorf("--fuse needs %s: run modprobe -a fuse loop", device)
		}
	}
	return nil
}

// CheckLoop returns an error unless this process may run a FUSE server of its own, and CreateLoop can work.
func CheckLoop() error {
	_, err := program.Find("losetup")
	return cmp.Or(checkMiscDevice("/dev/fuse"), checkMiscDevice("/dev/loop-control"), err)
}

func checkMiscDevice(path string) error {
	const miscMajor = 10

	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: run modprobe -a fuse loop", err)
	}
	if err != nil {
		return err
	}
	defer f.Close()

	var stat unix.Stat_t
	if unix.Fstat(int(f.Fd()), &stat) != nil || unix.Major(stat.Rdev) != miscMajor {
		return fmt.Errorf("%s is not the kernel's device: a sandbox may have masked it", path)
	}
	return nil
}

// All returns the names of the loop devices of all disks on this machine.
func All() (names []string) {
	for name, backing := range loopdevice.All() {
		if strings.Contains(backing, "/localsnap/disks/") {
			names = append(names, name)
		}
	}
	return names
}

// IsRemnant reports whether the named loop device was left by a disconnect, because it was still open.
// The directory of its backing file is unmounted then, so nothing shows whose device it was.
func IsRemnant(name string) bool { return loopdevice.All()[name] == "/volume" }

// Devices returns the loop devices of a disk. An interrupted connect can leave more than one.
func (d Device) Devices() (devices []string) {
	for name, backing := range loopdevice.All() {
		if strings.HasSuffix(backing, "/"+d.ID+"/volume") { // the prefix depends on the reader's root directory
			devices = append(devices, "/dev/"+name)
		}
	}
	slices.Sort(devices)
	return devices
}

// Connect creates the device for an export name, which may have options, and returns its path.
func (d Device) Connect(ctx context.Context, export string) (string, error) {
	dir := d.dir()
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	log, err := os.OpenFile(dir+".log", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return "", err
	}
	defer log.Close()
	args := []string{dir + "/volume"}
	if d.ReadOnly {
		args = append([]string{"--readonly"}, args...)
	}
	args = append(args, "[", "qemu-nbd", "--persistent", "--shared=16", "--discard=unmap")
	if d.ReadOnly {
		args = append(args, "--read-only")
	}
	namespace, err := fsmount.HoldNamespace()
	if err != nil {
		return "", err
	}
	defer namespace.Close()
	alive, theirs, err := os.Pipe() // reports EOF when the helpers have exited
	if err != nil {
		return "", err
	}
	defer alive.Close()
	args = append([]string{"setsid", "--fork", "nbdfuse"}, append(args, "--image-opts", d.image(export), "]")...)
	server, err := program.Background("localsnap nbdfuse", []*os.File{theirs, namespace}, args...)
	if err == nil {
		server.Stdout, server.Stderr = log, log
		err = server.Run()
	}
	err = errors.Join(err, theirs.Close())
	if err == nil {
		err = awaitVolume(ctx, dir, alive)
	}
	if err != nil {
		output, _ := os.ReadFile(log.Name())
		return "", errors.Join(fmt.Errorf("nbdfuse: %w: %s", err, strings.TrimSpace(string(output))), d.Disconnect())
	}
	d.removeSocket()
	return d.CreateLoop(ctx)
}

// File returns the path of the file that backs the loop device.
func (d Device) File() string { return d.dir() + "/volume" }

// CreateLoop creates the device once a FUSE server presents File, and returns its path.
func (d Device) CreateLoop(ctx context.Context) (string, error) {
	loop := []string{"--direct-io=on", "--sector-size", strconv.Itoa(cmp.Or(d.SectorSize, blockdevice.SmallSector)), d.File()}
	if d.ReadOnly {
		loop = append([]string{"--read-only"}, loop...)
	}
	device, err := loopdevice.New(ctx, loop...)
	if err == nil {
		err = loopdevice.SetReadAhead(device, blockdevice.ReadAheadKiB)
	}
	if err != nil {
		return "", errors.Join(err, d.Disconnect())
	}
	return device, nil
}

// image returns the --image-opts of qemu-nbd for an export of the disk. Commas in values are doubled.
func (d Device) image(export string) string {
	quote := func(s string) string { return strings.ReplaceAll(s, ",", ",,") }
	server := "file.server.type=unix,file.server.path=" + quote(d.Gateway)
	if !strings.Contains(d.Gateway, "/") {
		at := strings.LastIndex(d.Gateway, ":")
		server = fmt.Sprintf("file.server.type=inet,file.server.host=%s,file.server.port=%s", strings.Trim(d.Gateway[:at], "[]"), d.Gateway[at+1:])
	}
	return fmt.Sprintf("driver=raw,file.driver=nbd,file.export=%s,file.reconnect-delay=%d,%s", quote(export), d.OutageLimit/time.Second, server)
}

// awaitVolume waits until nbdfuse presents the volume. It fails when alive reports that the helpers have exited.
func awaitVolume(ctx context.Context, dir string, alive *os.File) error {
	ctx, cancel := context.WithTimeout(ctx, fuseStart)
	defer cancel()

	return sleep.Poll(ctx, fusePoll, func() (bool, error) {
		if _, err := os.Stat(dir + "/volume"); err == nil {
			return true, nil
		}
		if hangups, _ := unix.Poll([]unix.PollFd{{Fd: int32(alive.Fd())}}, 0); hangups > 0 { // the next call repeats a failed poll
			return false, errors.New("exited during startup")
		}
		return false, nil
	})
}

// Disconnect removes the device. It also kills the helpers, because qemu-nbd would hold in-flight requests for up to
// OutageLimit. It handles any partial state that a killed connect or disconnect leaves.
func (d Device) Disconnect() error {
	if err := d.kill("systemd-run", "setsid", "losetup"); err != nil { // orphans of a killed connect
		return err
	}
	for _, device := range d.Devices() {
		isOurs := func() bool { return slices.Contains(d.Devices(), device) }
		if err := loopdevice.Detach(device, isOurs); err != nil {
			return err
		}
	}
	d.removeSocket() // of an interrupted connect
	dir := d.dir()
	// MNT_FORCE fails in-flight requests, which unblocks processes that still have the device open.
	if err := fsmount.Unmount(dir, unix.MNT_FORCE|unix.MNT_DETACH); err != nil {
		return err
	}
	if err := d.kill(helpers...); err != nil {
		return err
	}
	os.Remove(dir + ".log")
	if err := os.Remove(dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Fail makes all I/O fail, also the waiting requests. Unlike after Disconnect, Devices still finds the device.
func (d Device) Fail() error { return d.kill(helpers...) }

func (d Device) kill(names ...string) error {
	programs, err := d.programs(names...)
	if err != nil {
		return err
	}
	for _, p := range programs {
		if err := p.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
			return fmt.Errorf("kill process %d: %w", p.Pid, err)
		}
		p.Release()
	}
	return nil
}

// helpers are the programs that serve a device.
var helpers = []string{"nbdfuse", "qemu-nbd"}

// LeaveCgroup moves the helpers of a disk to the root of the cgroup hierarchies that are mounted at or
// below dir.
func (d Device) LeaveCgroup(dir string) error {
	roots := []string{dir + "/cgroup.procs"}
	if _, err := os.Stat(roots[0]); err != nil { // cgroup v1
		roots, _ = filepath.Glob(dir + "/*/cgroup.procs")
	}
	if len(roots) == 0 {
		return fmt.Errorf("no cgroup hierarchy is mounted in %s", dir)
	}
	programs, err := d.programs(helpers...)
	for _, p := range programs {
		for _, root := range roots {
			err = errors.Join(err, os.WriteFile(root, []byte(strconv.Itoa(p.Pid)), 0))
		}
		p.Release()
	}
	return err
}

// Running reports whether both helpers of a disk are running.
func (d Device) Running() bool {
	programs, err := d.programs(helpers...)
	for _, p := range programs {
		p.Release()
	}
	return err != nil || d.Export == "" || len(programs) == len(helpers)
}

// The time after which AwaitExit returns, if it can await the helpers, and otherwise.
const (
	exitWait  = 5 * time.Second
	exitPause = 250 * time.Millisecond
)

// AwaitExit returns when one of the disk's helpers has exited, or after a few seconds.
func (d Device) AwaitExit() {
	programs, _ := d.programs(helpers...) // without them, the caller polls
	var exits []unix.PollFd
	for _, p := range programs {
		if fd, err := unix.PidfdOpen(p.Pid, 0); err == nil {
			defer unix.Close(fd)
			exits = append(exits, unix.PollFd{Fd: int32(fd), Events: unix.POLLIN})
		}
		p.Release()
	}

	limit := exitWait
	if len(exits) < len(helpers) {
		limit = exitPause
	}
	_, _ = unix.Poll(exits, int(limit.Milliseconds())) // an early return does no harm
}

// programs returns the disk's processes that have one of the given names. It recognizes them by
// the disk's export or directory in their arguments; both are unique.
func (d Device) programs(names ...string) ([]*os.Process, error) {
	all, err := os.ReadDir("/proc")
	if err != nil || d.Export == "" {
		return nil, err
	}
	var found []*os.Process
	for _, dir := range all {
		pid, err := strconv.Atoi(dir.Name())
		// Check the name first: reading the arguments blocks if the process is stuck in a page fault.
		if err != nil || !slices.Contains(names, program.NameOf("/proc/"+dir.Name())) {
			continue
		}
		process, err := os.FindProcess(pid) // opens a pidfd first, because the PID may be reused
		if err != nil {
			return nil, err
		}
		args, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // empty if it has exited
		if strings.Contains(string(args), d.Export) || strings.Contains(string(args), d.dir()) {
			found = append(found, process)
		} else {
			process.Release()
		}
	}
	return found, nil
}
