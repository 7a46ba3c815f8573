package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// fuse makes a disk without the kernel's nbd driver: nbdfuse shows the export as a file, of
// which a loop device is made. Between nbdfuse and the gateway qemu-nbd holds requests back
// while the gateway is away.
//
// # Limits
//
//   - If nbdfuse or qemu-nbd is killed, what uses the disk gets errors.
//   - The disk keeps its size until it is attached again.
//   - It takes more time and memory.
type fuse struct{}

// fuseStart bounds how long the programs may take to open the volume.
const fuseStart = 40 * time.Second

// fuseDir is where nbdfuse shows a disk, in a file called volume.
func fuseDir(d Disk) string { return "/run/localsnap/disks/" + d.ID }

func (fuse) check() error {
	for _, program := range []string{"nbdfuse", "qemu-nbd", "losetup", "setsid"} {
		if _, err := lookPath(program); err != nil {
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
	// A loop device that is still open outrunning disconnect, which unmounts the directory of its
	// backing file. Only the link identifies it then.
	if name := d.linkedDevice(); loopDevices()[name] == "/volume" {
		return "/dev/" + name, errEnded
	}
	return "", fmt.Errorf("loop device of %s: %w", d.Name, fs.ErrNotExist)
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
	l, err := dial(ctx, d.Gateway, d.export()) // what is wrong, qemu-nbd would only say in a log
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
	living, theirs, err := os.Pipe() // ends when they do
	if err != nil {
		return "", err
	}
	defer living.Close()
	args = append([]string{"--fork", "nbdfuse"}, append(args, "--image-opts", f.image(d), "]")...)
	server, err := command(ctx, "setsid", args...) // they outlive this process
	if err == nil {
		server.Stdout, server.Stderr, server.ExtraFiles = log, log, []*os.File{theirs}
		err = server.Run()
	}
	err = errors.Join(err, theirs.Close())
	if err == nil {
		err = f.await(ctx, dir, living)
	}
	if err != nil {
		said, _ := os.ReadFile(log.Name())
		return "", errors.Join(fmt.Errorf("nbdfuse: %w: %s", err, strings.TrimSpace(string(said))), f.disconnect(d))
	}
	loop := []string{"--find", "--show", "--direct-io=on", "--sector-size", strconv.Itoa(cmp.Or(d.SectorSize, smallSector)), dir + "/volume"}
	if d.ReadOnly {
		loop = append([]string{"--read-only"}, loop...)
	}
	device, err := run(ctx, nil, "losetup", loop...)
	if err != nil {
		return "", errors.Join(err, f.disconnect(d))
	}
	return device, nil
}

// image describes the export to qemu-nbd, in whose options a comma separates.
func (fuse) image(d Disk) string {
	quote := func(s string) string { return strings.ReplaceAll(s, ",", ",,") }
	server := "file.server.type=unix,file.server.path=" + quote(d.Gateway)
	if !strings.Contains(d.Gateway, "/") {
		at := strings.LastIndex(d.Gateway, ":")
		server = fmt.Sprintf("file.server.type=inet,file.server.host=%s,file.server.port=%s", strings.Trim(d.Gateway[:at], "[]"), d.Gateway[at+1:])
	}
	return fmt.Sprintf("driver=raw,file.driver=nbd,file.export=%s,file.reconnect-delay=%d,%s", quote(d.export()), d.Patience/time.Second, server)
}

// await returns when nbdfuse shows the volume, or has ended, which living tells.
func (fuse) await(ctx context.Context, dir string, living *os.File) error {
	ctx, cancel := context.WithTimeout(ctx, fuseStart)
	defer cancel()
	for ctx.Err() == nil {
		if _, err := os.Stat(dir + "/volume"); err == nil {
			return nil
		}
		if err := living.SetReadDeadline(time.Now().Add(20 * time.Millisecond)); err != nil {
			return err
		}
		if _, err := living.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			return errors.New("it has ended")
		}
	}
	return ctx.Err()
}

// disconnect ends the programs, too: qemu-nbd would wait for the gateway, and with what is under
// way, for as long as the disk may. There may be any part of the disk, as a process may have been
// killed that made or ended it.
func (f fuse) disconnect(d Disk) error {
	if err := f.kill(d, "setsid", "losetup"); err != nil { // which that process has started, and which go on
		return err
	}
	for _, device := range f.devices(d) {
		if err := detachLoop(device); err != nil {
			return err
		}
	}
	dir := fuseDir(d)
	// What is under way fails, so that nobody waits for it who still has the device open.
	if err := unmount(dir, unix.MNT_FORCE|unix.MNT_DETACH); err != nil {
		return err
	}
	if err := f.kill(d, makers...); err != nil {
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
			return fmt.Errorf("end process %d: %w", p.Pid, err)
		}
		p.Release()
	}
	return nil
}

// makers are the programs that make a disk for as long as they run.
var makers = []string{"nbdfuse", "qemu-nbd"}

// running reports whether both makers of a disk run.
func (f fuse) running(d Disk) bool {
	programs, err := f.programs(d, makers...)
	for _, p := range programs {
		p.Release()
	}
	return err != nil || d.Reservation == "" || len(programs) == len(makers)
}

// programs are the processes of these names that were started for a disk. Their arguments name
// its export or its directory, which are like no other.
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
		process, err := os.FindProcess(pid) // before its arguments are read: another one may get its number
		if err != nil {
			return nil, err
		}
		args, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // none of one that has ended
		if strings.Contains(string(args), d.export()) || strings.Contains(string(args), fuseDir(d)) {
			found = append(found, process)
		} else {
			process.Release()
		}
	}
	return found, nil
}
