package blockdev

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"os"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/internal/program"
)

// label is the label of the file systems that [Device.Format] creates.
const label = "localsnap"

// Signature is a file system, partition table, RAID superblock or similar structure on a device.
type Signature struct{ Type, UUID, Label string }

func (s Signature) String() string {
	if s.Label != "" {
		return fmt.Sprintf("%s %q", s.Type, s.Label)
	}
	if slices.Contains([]string{"dos", "gpt"}, s.Type) {
		return s.Type + " partition table"
	}
	return s.Type
}

// Mountable reports whether s is a file system that can hold a drive, and that can be found by its UUID.
func (s Signature) Mountable() bool {
	return (s.Type == "ext4" || s.Type == "xfs") && uuid.Validate(s.UUID) == nil
}

// Signatures returns all signatures that libblkid knows.
func (d Device) Signatures(ctx context.Context) ([]Signature, error) {
	out, _, err := run(ctx, "wipefs", "--no-act", "--json", "--output=TYPE,UUID,LABEL", d.Path)
	if err != nil || len(bytes.TrimSpace(out)) == 0 {
		return nil, err
	}
	var reply struct{ Signatures []Signature }
	if err := json.Unmarshal(out, &reply); err != nil {
		return nil, fmt.Errorf("signatures of %s: %w", d.Path, err)
	}
	return slices.Compact(reply.Signatures), nil // a GPT has two copies
}

// Zeroed reports whether the first and the last MiB of the device contain only zeros.
func (d Device) Zeroed() (bool, error) {
	n := min(1<<20, d.Size)
	for _, offset := range []int64{0, d.Size - n} {
		data, err := d.readAt(offset, n)
		if err != nil || bytes.Count(data, []byte{0}) != len(data) {
			return false, err
		}
	}
	return true, nil
}

// MayHave is a cheap test for an ext4 or XFS file system with a UUID. Both have it in the first 4 KiB.
func (d Device) MayHave(id uuid.UUID) (bool, error) {
	head, err := d.readAt(0, min(4096, d.Size))
	return bytes.Contains(head, id[:]), err
}

// Peek returns the beginning of a file in the top directory of a mountable file system, and does not write to
// the device. It ignores the file system's journal. If there is no such file, the error is [fs.ErrNotExist].
func (d Device) Peek(ctx context.Context, s Signature, name string) ([]byte, error) {
	if s.Type == "xfs" {
		return d.peekXFS(name)
	}
	// Even a read-only mount of ext4 deletes orphaned inodes.
	out, complaint, err := run(ctx, "debugfs", "-c", "-R", "cat /"+name, d.Path)
	switch {
	case len(out) > 0:
		return out, nil
	case err != nil:
		return nil, err
	case strings.Contains(complaint, "File not found by ext2_lookup"):
		return nil, fs.ErrNotExist
	}
	return nil, fmt.Errorf("cannot read file %q: %s", name, complaint)
}

// peekXFS uses a detached mount, which disappears with the process.
func (d Device) peekXFS(name string) ([]byte, error) {
	config, err := unix.Fsopen("xfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("mount XFS: %w", err)
	}
	defer unix.Close(config)
	err = unix.FsconfigSetString(config, "source", d.Path)
	for _, flag := range []string{"ro", "norecovery", "nouuid"} {
		err = cmp.Or(err, unix.FsconfigSetFlag(config, flag))
	}
	if err == nil {
		err = unix.FsconfigCreate(config)
	}
	if err != nil {
		return nil, fmt.Errorf("mount XFS: %v", err) // not %w: ENOENT does not mean that the file is missing
	}
	top, err := unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_RDONLY|unix.MOUNT_ATTR_NODEV)
	if err != nil {
		return nil, fmt.Errorf("mount XFS: %v", err)
	}
	defer unix.Close(top)
	fd, err := unix.Openat(top, name, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: name, Err: err}
	}
	f := os.NewFile(uintptr(fd), name)
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, maxOutput))
}

// CheckFormat returns an error if [Device.Format] cannot work.
func (d Device) CheckFormat() error {
	if d.sysfs.read("ro") == "1" {
		return fmt.Errorf("%s is read-only: name another device", d.Path)
	}
	if _, err := program.Find("mkfs.ext4"); err != nil {
		return withPackages(err)
	}
	return nil
}

// Format erases the device's signatures, and creates an ext4 file system. Both steps fail if the kernel
// uses the device.
func (d Device) Format(ctx context.Context, id uuid.UUID) error {
	if _, _, err := run(ctx, "wipefs", "--all", d.Path); err != nil {
		return err
	}
	// A store has few files, and no other user needs reserved blocks. Without -b, the type largefile takes
	// the page size as its block size, and a kernel with smaller pages could not mount the drive.
	_, _, err := run(ctx, "mkfs.ext4", "-q", "-b", "4096", "-m", "0", "-T", "largefile", "-L", label, "-U", id.String(), d.Path)
	return err
}

// maxOutput is the number of bytes that are read from a program or a foreign file.
const maxOutput = 64 << 10

// run runs a program of util-linux or e2fsprogs, which dies with this process.
func run(ctx context.Context, name string, args ...string) (out []byte, complaint string, err error) {
	cmd, err := program.Command(ctx, name, args...)
	if err != nil {
		return nil, "", withPackages(err)
	}
	runtime.LockOSThread() // Pdeathsig follows the thread
	defer runtime.UnlockOSThread()
	cmd.Env = append(cmd.Env, "LC_ALL=C")
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	stdout, stderr, err := program.Capture(cmd, maxOutput)
	complaint = strings.Join(strings.Fields(stderr), " ")
	if err != nil {
		err = fmt.Errorf("%s %s: %w: %s", name, args[len(args)-1], err, complaint)
	}
	return []byte(stdout), complaint, err
}

func withPackages(err error) error {
	return fmt.Errorf("%w: install the packages e2fsprogs and util-linux", err)
}
