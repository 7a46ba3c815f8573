package role

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/localsnap/localsnap/internal/durable"
	"github.com/localsnap/localsnap/internal/flock"
)

// Directory is a data directory that this process has locked.
type Directory struct{ lock *os.File }

// legacyEntries are the entries that older versions created with access for group and others.
var legacyEntries = []string{"snapshots", "fsm.db", "gateway"}

// LockFile is the name of the lock file in a data directory. It remains after the process exits.
const LockFile = "process.lock"

// Claim locks a data directory, creating it with mode 0700 if necessary. It removes group and other
// access from entries that older versions created. The lock is released when the process exits,
// even if it is killed.
func Claim(path string) (*Directory, error) {
	if err := durable.MkdirAll(path, 0o700); err != nil {
		return nil, err
	}
	lock, err := os.OpenFile(filepath.Join(path, LockFile), os.O_CREATE|os.O_RDWR, 0o600)
	if errors.Is(err, syscall.EROFS) { // flock needs no write access
		if existing, readErr := os.Open(filepath.Join(path, LockFile)); readErr == nil {
			lock, err = existing, nil
		}
	}
	if err != nil {
		return nil, err
	}
	if err := flock.Try(lock); err != nil {
		lock.Close()
		if errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, fmt.Errorf("%s is in use by another localsnap process: stop that one, or choose another directory", path)
		}
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	for _, name := range legacyEntries {
		inside := filepath.Join(path, name)
		info, err := os.Stat(inside)
		if err == nil && info.Mode()&0o077 != 0 {
			err = os.Chmod(inside, info.Mode()&^0o077)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, errors.Join(err, flock.Close(lock))
		}
	}
	return &Directory{lock}, nil
}

// Release unlocks the directory. It does nothing if d is nil.
func (d *Directory) Release() error {
	if d == nil {
		return nil
	}
	return flock.Close(d.lock)
}
