package localdir

import (
	"cmp"
	"encoding/hex"
	"errors"
	"io/fs"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// evictionTimeout limits how long one Put evicts. Only a much lower limit than before needs that long.
const evictionTimeout = time.Second

var (
	errOverCapacity = errors.New("the cache is full")
	errNoSpace      = errors.New("the drive has no space for the cache")
)

// A Name identifies a cached file.
type Name struct {
	Space [16]byte // separates files that have the same hash
	Hash  [32]byte // must be evenly distributed
}

func (n Name) file() string {
	return hex.EncodeToString(n.Space[:]) + "-" + hex.EncodeToString(n.Hash[:])
}

func (n Name) shard() int { return int(n.Hash[0]) % shardCount }

// isCachedFile reports whether file is the file name of a Name.
func isCachedFile(file string) bool {
	space, hash, _ := strings.Cut(file, "-")
	return isHex(space, 2*len(Name{}.Space)) && isHex(hash, 2*len(Name{}.Hash))
}

func isHex(s string, digits int) bool {
	return len(s) == digits && strings.TrimLeft(s, "0123456789abcdef") == ""
}

// Touch records a use of a cached file, which delays its eviction. It returns the file's size, or 0 if there is none.
func (d *Dir) Touch(name Name) (size int64) {
	shard, err := d.openShard(name.shard())
	if err != nil {
		return 0
	}
	defer shard.Close()

	file := name.file()
	stat, err := statAt(shard, file)
	if err != nil || !isPlain(stat) {
		return 0
	}
	_ = at(shard, "touch", file, func(fd int) error { return unix.UtimesNanoAt(fd, file, nil, unix.AT_SYMLINK_NOFOLLOW) })
	return stat.Size
}

// ReadAt fills p from a cached file. No file stays open between calls, because its eviction would then free no space.
func (d *Dir) ReadAt(name Name, p []byte, off int64) error {
	// Each read of a job comes here. Plain descriptors need half as many system calls as an os.File.
	const flags = unix.O_RDONLY | unix.O_NOFOLLOW | unix.O_CLOEXEC | unix.O_NOATIME | unix.O_NONBLOCK // a FIFO must not block
	return at(d.own, "read", shardName(name.shard()), func(own int) error {
		shard, err := unix.Openat(own, shardName(name.shard()), flags|unix.O_PATH|unix.O_DIRECTORY, 0)
		if err != nil {
			return err
		}
		defer unix.Close(shard)

		file, err := unix.Openat(shard, name.file(), flags, 0)
		if err != nil {
			return err
		}
		defer unix.Close(file)

		n, err := unix.Pread(file, p, off)
		if err == nil && n < len(p) {
			return unix.ENODATA
		}
		return err
	})
}

// Put creates or atomically replaces a cached file. It evicts other files as needed.
func (d *Dir) Put(name Name, data []byte) error {
	ledger, err := d.openLedger()
	if err != nil {
		return err
	}
	defer ledger.close()

	size := footprint(int64(len(data)))
	deadline := time.Now().Add(evictionTimeout)
	for {
		if err := d.makeCapacity(ledger, size, deadline); err != nil {
			return err
		}

		err := d.putIfFits(ledger, name, data)
		mayRetry := err == errOverCapacity
		if isFull(err) {
			// A quota or the inodes are exhausted, which the free space does not show.
			d.evicting.Lock()
			mayRetry = d.evictLocked(ledger, size)
			d.evicting.Unlock()
		}
		if !mayRetry || time.Now().After(deadline) {
			return err
		}
	}
}

// putIfFits returns errOverCapacity if another writer has taken the space.
func (d *Dir) putIfFits(ledger ledgerFile, name Name, data []byte) error {
	index, size := name.shard(), footprint(int64(len(data)))
	shard, err := d.lockShard(index)
	if err != nil {
		return err
	}
	defer shard.Close()

	// Each writer adds its file before it checks the total. Of two concurrent writers, at least one thus sees both files.
	before := ledger.read().shards[index]
	if before == unknown {
		return errOverCapacity
	}
	if err := ledger.write(index, before+size); err != nil {
		return err
	}
	if used := ledger.read().total(); used > d.capacity(used-size) {
		return cmp.Or(ledger.write(index, before), errOverCapacity)
	}

	old, err := statAt(shard, name.file())
	replaces := err == nil
	if replaces && !isPlain(old) {
		_ = removeAt(shard, name.file()) // a rename cannot replace a directory
	}

	if err := writeAndRename(shard, name.file(), data); err != nil {
		_ = removeAt(shard, incompleteFile)
		return errors.Join(err, ledger.write(index, before))
	}
	if replaces {
		// A corrupt file may be larger than the ledger has recorded. A total that is too high is safe.
		return ledger.write(index, before+max(size-footprint(old.Size), 0))
	}
	return nil
}

// writeAndRename writes a file in a locked shard.
func writeAndRename(shard *os.File, name string, data []byte) error {
	const flags = unix.O_WRONLY | unix.O_CREAT | unix.O_EXCL
	file, err := openAt(shard, incompleteFile, flags)
	if errors.Is(err, fs.ErrExist) {
		_ = removeAt(shard, incompleteFile) // its writer was killed
		file, err = openAt(shard, incompleteFile, flags)
	}
	if err != nil {
		return err
	}

	if err := writeAndClose(file, data); err != nil {
		return err
	}
	return at(shard, "rename", name, func(fd int) error { return unix.Renameat(fd, incompleteFile, fd, name) })
}

func writeAndClose(file *os.File, data []byte) error {
	_, err := file.Write(data)
	return cmp.Or(err, file.Close())
}
