package disk

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// loopDevices maps the name of each configured loop device, such as loop0, to its backing file.
func loopDevices() map[string]string {
	devices := make(map[string]string)
	files, _ := filepath.Glob(sysfs + "/loop*/loop/backing_file") // fails only for a malformed pattern
	for _, file := range files {
		if backing, err := os.ReadFile(file); err == nil { // else it was just detached
			devices[filepath.Base(filepath.Dir(filepath.Dir(file)))] = strings.TrimSpace(string(backing))
		}
	}
	return devices
}

// detachLoop detaches a loop device, at its last close if it is open.
func detachLoop(device string) error {
	f, err := os.Open(device)
	if err == nil {
		defer f.Close()
		err = unix.IoctlSetInt(int(f.Fd()), unix.LOOP_CLR_FD, 0)
	}
	if err != nil && !errors.Is(err, unix.ENXIO) { // ENXIO: detached already
		return &fs.PathError{Op: "detach", Path: device, Err: err}
	}
	return nil
}
