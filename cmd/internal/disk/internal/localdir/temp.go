package localdir

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// tempPrefix and 16 hexadecimal digits name a temporary file for a moment, on a file system without O_TMPFILE.
const tempPrefix = "localsnap-temp-"

// CreateTemp returns an empty file without a name. The file does not count toward the cache's limit.
// If the directory has been deleted, CreateTemp uses the nearest ancestor on the same file system that allows it.
func (d *Dir) CreateTemp() (file *os.File, err error) {
	err = d.retryIfFull(func() (err error) {
		file, err = createUnlinked(d.own)
		return err
	})
	if err == nil || isFull(err) {
		return file, err
	}

	for _, ancestor := range d.ancestors {
		if file, err := createUnlinked(ancestor); err == nil {
			return file, nil
		}
	}
	return nil, err
}

func createUnlinked(dir *os.File) (*os.File, error) {
	if file, err := openAt(dir, ".", unix.O_RDWR|unix.O_TMPFILE|unix.O_EXCL); err == nil {
		return file, nil
	}
	return createAndUnlink(dir)
}

func createAndUnlink(dir *os.File) (*os.File, error) {
	name := fmt.Sprintf("%s%016x", tempPrefix, rand.Uint64())
	file, err := openAt(dir, name, unix.O_RDWR|unix.O_CREAT|unix.O_EXCL)
	if err != nil {
		return nil, err
	}

	// The removeTemps of another process may have been faster.
	if err := removeAt(dir, name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		file.Close()
		return nil, err
	}
	return file, nil
}

// removeTemps removes the empty files of processes that were killed in createAndUnlink.
func (d *Dir) removeTemps() {
	names, _ := d.own.Readdirnames(4 * shardCount)
	for _, name := range names {
		if digits, ok := strings.CutPrefix(name, tempPrefix); ok && isHex(digits, 16) {
			_ = removeAt(d.own, name)
		}
	}
}

// probe writes one block to a temporary file.
func (d *Dir) probe() error {
	file, err := createUnlinked(d.own)
	if err != nil {
		return err
	}
	return writeAndClose(file, make([]byte, blockSize))
}

// retryIfFull repeats a small write while the drive is full and eviction frees space.
func (d *Dir) retryIfFull(write func() error) error {
	for {
		if err := write(); !isFull(err) || !d.Evict(1<<20) {
			return err
		}
	}
}

// openAncestors opens the directories above dir, up to the root of its file system.
func openAncestors(dir *os.File) (ancestors []*os.File) {
	for {
		below, err := statOf(dir)
		if err != nil {
			return ancestors
		}
		if dir, err = openAt(dir, "..", unix.O_PATH); err != nil {
			return ancestors
		}

		above, err := statOf(dir)
		isPastRoot := above.Dev != below.Dev || above.Ino == below.Ino
		if err != nil || isPastRoot {
			dir.Close()
			return ancestors
		}
		ancestors = append(ancestors, dir)
	}
}
