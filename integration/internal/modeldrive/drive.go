package modeldrive

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// mkfsOptions has the options by file system. Those of ext4 are the ones of localsnap drive add, but
// leave no initialization to run beside a measurement.
var mkfsOptions = map[string][]string{
	"ext4": {"-q", "-b", "4096", "-m", "0", "-T", "largefile", "-E", "nodiscard,lazy_itable_init=0"},
	"xfs":  {"-q", "-K"},
}

// Drive is a mounted model drive. It is not safe for concurrent use.
type Drive struct {
	dir, loop, fileSystem string

	requests io.Writer
	replies  *json.Decoder
	undo     []func() error // in the order of the steps that they undo
}

// Mount creates a drive of size bytes with ext4 or xfs, and mounts it at dir. It needs root. The drive
// begins with the zero Model.
func Mount(ctx context.Context, dir, fileSystem string, size int64) (*Drive, error) {
	d := new(Drive)
	if err := d.mount(ctx, dir, fileSystem, size); err != nil {
		return nil, errors.Join(fmt.Errorf("mount a model drive at %s: %w", dir, err), d.Close())
	}
	return d, nil
}

func (d *Drive) mount(ctx context.Context, dir, fileSystem string, size int64) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	served := dir + ".model"
	if err := os.Mkdir(served, 0o700); err != nil {
		return err
	}
	defer os.Remove(served)
	defer syscall.Unmount(served, syscall.MNT_DETACH) // the loop device keeps it open
	if err := d.startServer(served, size); err != nil {
		return err
	}
	always := context.WithoutCancel(ctx) // an interrupted losetup could leave a device behind
	loop, err := run(always, "losetup", "--find", "--show", "--direct-io=on", filepath.Join(served, deviceName))
	if err != nil {
		return err
	}
	d.undo = append(d.undo, func() error {
		_, err := run(always, "losetup", "--detach", loop)
		return err
	})
	// These are the kernel's defaults for a SATA drive.
	if err := errors.Join(d.setQueue(loop, "scheduler", "mq-deadline"), d.setQueue(loop, "read_ahead_kb", "128")); err != nil {
		return err
	}
	if _, err := run(ctx, "mkfs."+fileSystem, slices.Concat(mkfsOptions[fileSystem], []string{loop})...); err != nil {
		return err
	}
	d.dir, d.loop, d.fileSystem = dir, loop, fileSystem
	if err := d.mountFileSystem(); err != nil {
		return err
	}
	d.undo = append(d.undo, func() error { return errors.Join(d.Use(Model{}), syscall.Unmount(dir, syscall.MNT_DETACH)) })
	return nil
}

func (d *Drive) mountFileSystem() error {
	return syscall.Mount(d.loop, d.dir, d.fileSystem, syscall.MS_NOATIME, "")
}

// startServer starts the child process, and waits until it has mounted its file system at dir.
func (d *Drive) startServer(dir string, size int64) error {
	cmd := &exec.Cmd{
		Path: "/proc/self/exe", Args: []string{childName, dir, fmt.Sprint(size)}, Stderr: os.Stderr,
		// Up to 16 goroutines block in reads of /dev/fuse. The timer must not wait for their processors.
		Env:         append(os.Environ(), "GOMAXPROCS=20"),
		SysProcAttr: &syscall.SysProcAttr{Setpgid: true}, // it must outlive Ctrl-C, for the unmount
	}
	in, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	d.requests, d.replies = in, json.NewDecoder(out)
	d.undo = append(d.undo, cmd.Wait, in.Close)
	_, err = d.Counters()
	return err
}

// setQueue changes an attribute of a loop device until Close. The kernel would keep it for the next user.
func (d *Drive) setQueue(loop, attribute, value string) error {
	path := filepath.Join("/sys/block", filepath.Base(loop), "queue", attribute)
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	before := string(text)
	if _, selected, isList := strings.Cut(before, "["); isList {
		before, _, _ = strings.Cut(selected, "]")
	}
	d.undo = append(d.undo, func() error { return os.WriteFile(path, []byte(before), 0) })
	return os.WriteFile(path, []byte(value), 0)
}

// Use changes the drive's timing. The new model begins with empty caches.
func (d *Drive) Use(m Model) error {
	_, err := d.control(order{Model: &m})
	return err
}

// Counters returns the drive's work so far.
func (d *Drive) Counters() (Counters, error) { return d.control(order{}) }

func (d *Drive) control(o order) (c Counters, err error) {
	if err = json.NewEncoder(d.requests).Encode(o); err == nil {
		err = d.replies.Decode(&c)
	}
	if err != nil {
		return c, fmt.Errorf("the process of a model drive does not reply: %w", err)
	}
	return c, nil
}

// Close unmounts the drive, and discards its data.
func (d *Drive) Close() (err error) {
	for _, undo := range slices.Backward(d.undo) {
		err = errors.Join(err, undo())
	}
	d.undo = nil
	return err
}

// run returns the output of a program that must succeed.
func run(ctx context.Context, program string, args ...string) (string, error) {
	var complaint strings.Builder
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stderr = &complaint
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", program, err, &complaint)
	}
	return strings.TrimSpace(string(out)), nil
}
