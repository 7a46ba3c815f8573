package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/cmd/internal/disk/internal/blockdevice"
)

// mapperControl is the control device of the kernel's device mapper.
const mapperControl = "/dev/mapper/control"

// mapped is the driver of an encrypted disk. The disk's device is a dm-crypt mapping on top of the
// device of another driver. Until the mapping exists the disk has no device, so an interrupted
// attach or detach never exposes the ciphertext.
type mapped struct{ driver }

// mapping returns the name of an encrypted disk's mapping.
func (d Disk) mapping() string { return "localsnap-" + d.ID }

func (m mapped) find(d Disk) (string, error) {
	names, _ := filepath.Glob(blockdevice.Sysfs + "/dm-*/dm/name") // fails only for a malformed pattern
	for _, file := range names {
		name, _ := os.ReadFile(file) // empty if it was just removed
		if strings.TrimSpace(string(name)) != d.mapping() {
			continue
		}
		_, err := m.driver.find(d)
		if errors.Is(err, blockdevice.ErrMissing) {
			err = blockdevice.ErrEnded
		}
		return "/dev/" + filepath.Base(filepath.Dir(filepath.Dir(file))), err
	}
	return "", fmt.Errorf("mapping of %s: %w", d.Name, blockdevice.ErrMissing)
}

// disconnect removes the mapping at its last close.
func (m mapped) disconnect(d Disk) error {
	if err := m.driver.disconnect(d); err != nil {
		return err
	}
	return d.removeMapping(unix.DM_DEFERRED_REMOVE)
}

// removeMapping removes the disk's mapping, if it has one. Unlike cryptsetup close, it does not read
// the header, which would block or fail on a disk without a connection.
func (d Disk) removeMapping(flags uint32) error {
	control, err := os.OpenFile(mapperControl, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer control.Close()
	request := unix.DmIoctl{Version: [3]uint32{unix.DM_VERSION_MAJOR}, Data_size: unix.SizeofDmIoctl, Flags: flags}
	copy(request.Name[:], d.mapping())
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, control.Fd(), unix.DM_DEV_REMOVE, uintptr(unsafe.Pointer(&request)))
	if errno != 0 && errno != unix.ENXIO {
		return &fs.PathError{Op: "remove the mapping", Path: d.mapping(), Err: errno}
	}
	os.Remove("/dev/mapper/" + d.mapping()) // without udev, cryptsetup has created this node
	return nil
}
