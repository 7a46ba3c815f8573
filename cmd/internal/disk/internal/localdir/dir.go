// Package localdir manages the directory in which the jobs of a machine store temporary files and a shared cache.
//
//	PATH/localsnap-UID/      mode 0700
//	    cache-usage          the bytes in each shard (ledger.go)
//	    cache-00 … cache-3f  the shards (shard.go)
//	        SPACE-HASH       a cached file, whose modification time is its last use
//	        incomplete       the file that the holder of the shard's lock is writing
//
// Any number of processes share the directory without a daemon, and each may be stopped or killed at any point.
// Nothing is flushed, so the caller must verify all data that it reads from the cache.
//
// Root may work in a PATH that another user controls, and a mount may later cover PATH. So all access goes through
// descriptors, follows no symlink below PATH, and deletes only names that this package generates.
package localdir

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

const directoryFlags = unix.O_RDONLY | unix.O_DIRECTORY

// A Dir is an open directory. It is safe for concurrent use.
type Dir struct {
	own       *os.File   // the subdirectory of the effective UID
	ancestors []*os.File // of own, on the same file system, the nearest first
	limit     int64      // of the cache, in bytes; 0 selects the default

	headroom  atomic.Int64 // the bytes that the last MakeRoom has requested
	lastFull  atomic.Int64 // the Unix time of this process's last Evict
	evictions atomic.Int64 // the number of samples from which this process has deleted files

	evicting  sync.Mutex // guards nextShard, and lets one goroutine evict at a time
	nextShard int        // where the next sample begins
}

// Open opens the effective UID's subdirectory of path. It creates both if they are missing.
//
// limit bounds the cache, in bytes. With 0, the cache takes up to a quarter of the space that would be free without it.
// accept, unless nil, can reject each directory before Open creates anything in it.
func Open(path string, limit int64, accept func(dir *os.File) error) (*Dir, error) {
	if limit < 0 {
		return nil, fmt.Errorf("the size limit of %s is negative", path)
	}
	if accept == nil {
		accept = func(*os.File) error { return nil }
	}

	named, err := os.OpenFile(path, directoryFlags, 0)
	if errors.Is(err, fs.ErrNotExist) && path != "" {
		named, err = createNamed(filepath.Clean(path), accept)
	}
	if err != nil {
		return nil, err
	}
	defer named.Close()
	if err := accept(named); err != nil {
		return nil, err
	}

	own, err := openOrCreateDir(named, fmt.Sprintf("localsnap-%d", os.Geteuid()))
	if err != nil {
		return nil, err
	}
	d := &Dir{own: own, limit: limit, nextShard: rand.N(shardCount)}
	if err := d.prepare(accept); err != nil {
		d.Close()
		return nil, err
	}
	return d, nil
}

// prepare checks that the subdirectory is safe and writable.
func (d *Dir) prepare(accept func(*os.File) error) error {
	if err := checkPrivate(d.own); err != nil {
		return err
	}
	if err := accept(d.own); err != nil {
		return err
	}

	d.removeTemps()
	if err := d.retryIfFull(d.probe); err != nil {
		return fmt.Errorf("cannot write a file in %s: %w", d.own.Name(), err)
	}
	d.ancestors = openAncestors(d.own)
	return nil
}

// Close closes the directory. Files from CreateTemp stay usable.
func (d *Dir) Close() error {
	for _, ancestor := range d.ancestors {
		ancestor.Close()
	}
	return d.own.Close()
}

// createNamed creates the directory at path with its parent's owner and mode, so that the same users can use both.
func createNamed(path string, accept func(*os.File) error) (*os.File, error) {
	parent, err := os.OpenFile(filepath.Dir(path), directoryFlags, 0)
	if err != nil {
		return nil, err
	}
	defer parent.Close()
	if err := accept(parent); err != nil {
		return nil, err
	}
	model, err := statOf(parent)
	if err != nil {
		return nil, err
	}

	dir, err := openOrCreateDir(parent, filepath.Base(path))
	if err != nil {
		return nil, err
	}

	// The parent's owner may have renamed another directory to this name, and must not gain access to its content.
	_, err = dir.Readdirnames(1)
	if isNew := err == io.EOF && checkPrivate(dir) == nil; isNew {
		// The directory is usable even if these calls fail. Only root may change the owner.
		_ = dir.Chown(-1, int(model.Gid))
		_ = unix.Fchmod(int(dir.Fd()), model.Mode&^unix.S_IFMT|0o700)
		_ = dir.Chown(int(model.Uid), -1)
	}
	return dir, nil
}

// checkPrivate fails unless only the effective UID has access to dir.
func checkPrivate(dir *os.File) error {
	stat, err := statOf(dir)
	if err != nil {
		return err
	}

	if int(stat.Uid) != os.Geteuid() {
		return fmt.Errorf("%s belongs to UID %d instead of %d: remove it, or choose another directory", dir.Name(), stat.Uid, os.Geteuid())
	}
	if mode := stat.Mode & 0o777; mode != 0o700 {
		return fmt.Errorf("%s has mode %04o instead of 0700: remove it, or choose another directory", dir.Name(), mode)
	}
	return nil
}
