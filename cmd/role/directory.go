package role

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/localsnap/localsnap/cluster/durable"
)

// Directory is the data directory of a role, which this process has to itself.
type Directory struct{ lock *os.File }

// left are what earlier versions left as open to others as they were started.
var left = []string{"snapshots", "fsm.db", "gateway"}

// LockFile is in each directory that a process has, or had, for itself.
const LockFile = "process.lock"

// Claim locks a directory, and makes it first if it is missing, for its owner
// alone. So is what roles keep in one that others may enter. The lock ends with the
// process, however that ends.
func Claim(path string) (*Directory, error) {
	if err := durable.MkdirAll(path, 0o700); err != nil {
		return nil, err
	}
	lock, err := os.OpenFile(filepath.Join(path, LockFile), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		lock.Close()
		if errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, fmt.Errorf("%s is in use by another localsnap process: stop that one, or choose another directory", path)
		}
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	for _, name := range left {
		inside := filepath.Join(path, name)
		info, err := os.Stat(inside)
		if err == nil {
			err = os.Chmod(inside, info.Mode()&^0o077)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, errors.Join(err, lock.Close())
		}
	}
	return &Directory{lock}, nil
}

// Release gives the directory to whoever claims it next. That of nil is none.
func (d *Directory) Release() error {
	if d == nil {
		return nil
	}
	return d.lock.Close()
}
