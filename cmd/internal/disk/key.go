package disk

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// The limits of a key, in bytes. The lower one applies only to new volumes, whose keys are not stretched.
const (
	minKey = 32
	maxKey = 64 << 10
)

// ReadKey reads a key file that only its owner can access. Every byte counts, also a final newline,
// as with cryptsetup --key-file.
func ReadKey(file string) (string, error) {
	f, err := os.Open(file)
	if err != nil {
		return "", err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return "", err
	}
	key, err := io.ReadAll(io.LimitReader(f, maxKey+1)) // a pipe has no size
	switch {
	case err != nil:
		return "", err
	case info.Mode().Perm()&0o077 != 0:
		return "", fmt.Errorf("key file %s can be read by others (mode %o): chmod 600 it", file, info.Mode().Perm())
	case len(key) == 0 || len(key) > maxKey:
		return "", fmt.Errorf("%s is not a key file: a key has from 1 byte to %d KiB", file, maxKey>>10)
	}
	return string(key), nil
}

// FindKey returns the key of a volume from a directory of key files, or ErrNoKey. For /team/db that is
// the first that exists of team/db.key, team.key and default.key.
func FindKey(dir, volume string) (string, error) {
	if dir == "" {
		return "", fmt.Errorf("%s %w", volume, ErrNoKey)
	}
	file, _ := chunk.SplitSnapshot(volume)
	var names []string
	for at := path.Clean("/" + file); at != "/"; at = path.Dir(at) {
		names = append(names, filepath.Join(dir, at+".key"))
	}
	names = append(names, filepath.Join(dir, "default.key"))
	for _, name := range names {
		_, err := os.Lstat(name) // a dangling link is an error: its drive may not be mounted
		if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ENOTDIR) && !errors.Is(err, unix.ENAMETOOLONG) {
			return ReadKey(name)
		}
	}
	return "", fmt.Errorf("%s %w: put it in %s", volume, ErrNoKey, names[0])
}

// keyFor returns the key with which to attach a volume, or "" to attach it without encryption.
func (m *Machine) keyFor(w Wish, encrypted bool) (string, error) {
	if w.Key != "" || !encrypted {
		return w.Key, nil
	}
	return FindKey(m.Keys, w.Volume)
}
