package localdir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// at runs a system call on a name in dir. The descriptor stays valid during the call, even if dir is being closed.
func at(dir *os.File, op, name string, call func(dirFD int) error) error {
	conn, err := dir.SyscallConn()
	if err != nil {
		return err
	}

	closed := conn.Control(func(fd uintptr) {
		err = call(int(fd))
		for err == unix.EINTR {
			err = call(int(fd))
		}
	})
	if closed != nil {
		err = fs.ErrClosed
	}
	if err != nil {
		return &fs.PathError{Op: op, Path: filepath.Join(dir.Name(), name), Err: err}
	}
	return nil
}

// openAt opens a name in dir, unless it is a symlink.
func openAt(dir *os.File, name string, flags int) (*os.File, error) {
	var fd int
	err := at(dir, "open", name, func(dirFD int) (err error) {
		fd, err = unix.Openat(dirFD, name, flags|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0o600)
		return err
	})
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), dir.Name()+"/"+name), nil
}

func openOrCreateDir(parent *os.File, name string) (*os.File, error) {
	dir, err := openAt(parent, name, directoryFlags)
	if !errors.Is(err, fs.ErrNotExist) {
		return dir, err
	}

	err = at(parent, "mkdir", name, func(fd int) error { return unix.Mkdirat(fd, name, 0o700) })
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	return openAt(parent, name, directoryFlags)
}

// removeAt removes a file of any type, or an empty directory.
func removeAt(dir *os.File, name string) error {
	return at(dir, "remove", name, func(fd int) error {
		if err := unix.Unlinkat(fd, name, 0); err != unix.EISDIR {
			return err
		}
		return unix.Unlinkat(fd, name, unix.AT_REMOVEDIR)
	})
}

func statAt(dir *os.File, name string) (stat unix.Stat_t, err error) {
	err = at(dir, "stat", name, func(fd int) error { return unix.Fstatat(fd, name, &stat, unix.AT_SYMLINK_NOFOLLOW) })
	return stat, err
}

func statOf(file *os.File) (stat unix.Stat_t, err error) {
	err = at(file, "stat", "", func(fd int) error { return unix.Fstat(fd, &stat) })
	return stat, err
}

// isPlain reports whether a file is regular and has no second name, so that a change of it affects nothing else.
func isPlain(stat unix.Stat_t) bool { return stat.Mode&unix.S_IFMT == unix.S_IFREG && stat.Nlink <= 1 }

func isFull(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }
