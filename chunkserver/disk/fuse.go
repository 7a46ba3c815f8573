package disk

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

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/program"
)

// fuse creates a disk without the kernel's nbd driver: nbdfuse presents the export as a file,
// which backs a loop device. qemu-nbd sits between nbdfuse and the gateway and queues requests
// while the gateway is down.
//
// # Limits
//
//   - If nbdfuse or qemu-nbd is killed, all I/O fails.
//   - The disk keeps its size until it is attached again.
//   - Latency and memory use are higher.
type fuse struct{}

// fuseStart limits how long the helper programs may take to open the volume.
const fuseStart = 40 * time.Second

// fuseDir returns the mount point of a disk's nbdfuse, which contains one file, "volume".
func fuseDir(d Disk) string { return "/run/localsnap/disks/" + d.ID }

// noStatusFormat is the metadata format from which all metadata servers know the export option no-status.
const noStatusFormat = 13

// planStatus decides whether a disk opens an export without block status. If an export offers block status,
// qemu-nbd queries it before each read, which doubles the round trips.
//
// qemu-nbd keeps one export name for all its connections, and any server may get the next one. So the disk uses the
// option only when the upgrade is complete. A gateway cannot hide the status unasked: qemu-nbd repeats a pending query
// after a reconnect, and fails the read if the new connection rejects that query.
func (m *Machine) planStatus(ctx context.Context, d *Disk) error {
	if !d.Fuse {
		return nil
	}
	if d.Job { // jobs need the same format
		d.noStatus = true
		return nil
	}

	who, err := call(ctx, m, m.API.GetCaller, client.CallerRequest{})
	d.noStatus = who.Format >= noStatusFormat
	return err
}

func (fuse) check() error {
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

func (f fuse) find(d Disk) (string, error) {
	if devices := f.devices(d); len(devices) > 0 {
		return devices[0], nil
	}
	// A loop device that is still open outlives disconnect, which unmounts the directory of its
	// backing file. Only the link identifies it then.
	if name := d.linkedDevice(); loopDevices()[name] == "/volume" {
		return "/dev/" + name, errEnded
	}
	return "", fmt.Errorf("loop device of %s: %w", d.Name, errNoDevice)
}

// devices returns the loop devices of a disk. An interrupted connect can leave more than one.
func (fuse) devices(d Disk) (devices []string) {
	for name, backing := range loopDevices() {
		if strings.HasSuffix(backing, "/"+d.ID+"/volume") { // the prefix depends on the reader's root directory
			devices = append(devices, "/dev/"+name)
		}
	}
	slices.Sort(devices)
	return devices
}

func (f fuse) connect(ctx context.Context, d Disk) (string, error) {
	if devices := f.devices(d); len(devices) > 0 {
		return devices[0], nil // qemu-nbd reconnects by itself
	}
	dir := fuseDir(d)
	l, export, err := d.dial(ctx) // for a typed error; qemu-nbd would only log it
	if err != nil {
		return "", err
	}
	l.close()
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
	namespace, err := holdMounts()
	if err != nil {
		return "", err
	}
	defer namespace.Close()
	alive, theirs, err := os.Pipe() // reports EOF when the helpers have exited
	if err != nil {
		return "", err
	}
	defer alive.Close()
	args = append([]string{"setsid", "--fork", "nbdfuse"}, append(args, "--image-opts", f.image(d, export), "]")...)
	server, err := program.Background("localsnap nbdfuse", []*os.File{theirs, namespace}, args...)
	if err == nil {
		server.Stdout, server.Stderr = log, log
		err = server.Run()
	}
	err = errors.Join(err, theirs.Close())
	if err == nil {
		err = f.await(ctx, dir, alive)
	}
	if err != nil {
		output, _ := os.ReadFile(log.Name())
		return "", errors.Join(fmt.Errorf("nbdfuse: %w: %s", err, strings.TrimSpace(string(output))), f.disconnect(d))
	}
	loop := []string{"--find", "--show", "--direct-io=on", "--sector-size", strconv.Itoa(cmp.Or(d.SectorSize, smallSector)), dir + "/volume"}
	if d.ReadOnly {
		loop = append([]string{"--read-only"}, loop...)
	}
	device, err := run(ctx, nil, "losetup", loop...)
	if err == nil {
		err = setReadAhead(device, readAheadKiB)
	}
	if err != nil {
		return "", errors.Join(err, f.disconnect(d))
	}
	return device, nil
}

// image returns the --image-opts of qemu-nbd for an export of the disk. Commas in values are doubled.
func (fuse) image(d Disk, export string) string {
	quote := func(s string) string { return strings.ReplaceAll(s, ",", ",,") }
	server := "file.server.type=unix,file.server.path=" + quote(d.Gateway)
	if !strings.Contains(d.Gateway, "/") {
		at := strings.LastIndex(d.Gateway, ":")
		server = fmt.Sprintf("file.server.type=inet,file.server.host=%s,file.server.port=%s", strings.Trim(d.Gateway[:at], "[]"), d.Gateway[at+1:])
	}
	return fmt.Sprintf("driver=raw,file.driver=nbd,file.export=%s,file.reconnect-delay=%d,%s", quote(export), d.outageLimit()/time.Second, server)
}

// await waits until nbdfuse presents the volume. It fails when alive reports that the helpers have exited.
func (fuse) await(ctx context.Context, dir string, alive *os.File) error {
	ctx, cancel := context.WithTimeout(ctx, fuseStart)
	defer cancel()
	for ctx.Err() == nil {
		if _, err := os.Stat(dir + "/volume"); err == nil {
			return nil
		}
		if err := alive.SetReadDeadline(time.Now().Add(20 * time.Millisecond)); err != nil {
			return err
		}
		if _, err := alive.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			return errors.New("exited during startup")
		}
	}
	return ctx.Err()
}

// disconnect also kills the helpers, because qemu-nbd would hold in-flight requests for up to
// Disk.Patience. It handles any partial state that a killed connect or disconnect leaves.
func (f fuse) disconnect(d Disk) error {
	if err := f.kill(d, "systemd-run", "setsid", "losetup"); err != nil { // orphans of a killed connect
		return err
	}
	for _, device := range f.devices(d) {
		// A loop device keeps its read-ahead for its next user.
		if err := errors.Join(setReadAhead(device, defaultReadAheadKiB), detachLoop(device)); err != nil {
			return err
		}
	}
	dir := fuseDir(d)
	// MNT_FORCE fails in-flight requests, which unblocks processes that still have the device open.
	if err := unmount(dir, unix.MNT_FORCE|unix.MNT_DETACH); err != nil {
		return err
	}
	if err := f.kill(d, helpers...); err != nil {
		return err
	}
	os.Remove(dir + ".log")
	if err := os.Remove(dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func (f fuse) kill(d Disk, names ...string) error {
	programs, err := f.programs(d, names...)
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

// helpers are the programs that serve a Fuse disk.
var helpers = []string{"nbdfuse", "qemu-nbd"}

// leaveCgroup moves the helpers of a disk to the root of the cgroup hierarchies that are mounted at or
// below dir.
func (f fuse) leaveCgroup(d Disk, dir string) error {
	roots := []string{dir + "/cgroup.procs"}
	if _, err := os.Stat(roots[0]); err != nil { // cgroup v1
		roots, _ = filepath.Glob(dir + "/*/cgroup.procs")
	}
	if len(roots) == 0 {
		return fmt.Errorf("no cgroup hierarchy is mounted in %s", dir)
	}
	programs, err := f.programs(d, helpers...)
	for _, p := range programs {
		for _, root := range roots {
			err = errors.Join(err, os.WriteFile(root, []byte(strconv.Itoa(p.Pid)), 0))
		}
		p.Release()
	}
	return err
}

// running reports whether both helpers of a disk are running.
func (f fuse) running(d Disk) bool {
	programs, err := f.programs(d, helpers...)
	for _, p := range programs {
		p.Release()
	}
	return err != nil || d.Reservation == "" || len(programs) == len(helpers)
}

// programs returns the disk's processes that have one of the given names. It recognizes them by
// the disk's export or directory in their arguments; both are unique.
func (fuse) programs(d Disk, names ...string) ([]*os.Process, error) {
	all, err := os.ReadDir("/proc")
	if err != nil || d.Reservation == "" {
		return nil, err
	}
	var found []*os.Process
	for _, dir := range all {
		pid, err := strconv.Atoi(dir.Name())
		// Check the name first: reading the arguments blocks if the process is stuck in a page fault.
		if err != nil || !slices.Contains(names, programName("/proc/"+dir.Name())) {
			continue
		}
		process, err := os.FindProcess(pid) // opens a pidfd first, because the PID may be reused
		if err != nil {
			return nil, err
		}
		args, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // empty if it has exited
		if strings.Contains(string(args), d.export()) || strings.Contains(string(args), fuseDir(d)) {
			found = append(found, process)
		} else {
			process.Release()
		}
	}
	return found, nil
}
