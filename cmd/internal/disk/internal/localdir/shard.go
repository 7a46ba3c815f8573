package localdir

import (
	"encoding/hex"
	"errors"
	"io/fs"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// shardCount is the number of directories over which the hashes spread the cached files. Each shard has its own lock,
	// so a stopped process blocks few writes. Each is also a fair sample of the cache, so eviction need not list all files.
	shardCount = 64

	// lockTimeout limits the wait for a shard's lock, whose holder may be stopped.
	lockTimeout = 200 * time.Millisecond

	incompleteFile = "incomplete"
	blockSize      = 4096
)

// An entry describes a cached file.
type entry struct {
	shard   int
	name    string
	size    int64 // on the drive
	lastUse int64 // in Unix nanoseconds
}

// footprint returns the space that a file of the given size takes on the drive.
func footprint(size int64) int64 {
	const maxSize = 1 << 40 // keeps sums from overflowing
	return (min(max(size, 1), maxSize) + blockSize - 1) / blockSize * blockSize
}

func shardName(index int) string { return "cache-" + hex.EncodeToString([]byte{byte(index)}) }

func (d *Dir) openShard(index int) (*os.File, error) {
	return openAt(d.own, shardName(index), directoryFlags)
}

// lockShard opens or creates a shard, and locks it until it is closed. Only the lock's holder may add a file to the
// shard or change its record in the ledger. Reads and deletions need no lock.
func (d *Dir) lockShard(index int) (*os.File, error) {
	shard, err := openOrCreateDir(d.own, shardName(index))
	if errors.Is(err, unix.ENOTDIR) {
		_ = removeAt(d.own, shardName(index))
		shard, err = openOrCreateDir(d.own, shardName(index))
	}
	if err != nil {
		return nil, err
	}

	deadline := time.Now().Add(lockTimeout)
	for {
		err := at(shard, "lock", "", func(fd int) error { return unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB) })
		if err == nil {
			return shard, nil
		}
		if !errors.Is(err, unix.EWOULDBLOCK) || time.Now().After(deadline) {
			shard.Close()
			return nil, err
		}
		time.Sleep(time.Millisecond)
	}
}

// list returns the cached files of a shard.
func (d *Dir) list(index int) ([]entry, error) {
	shard, err := d.openShard(index)
	if err != nil {
		return nil, err
	}
	defer shard.Close()
	names, err := shard.Readdirnames(0)
	if err != nil {
		return nil, err
	}

	var entries []entry
	for _, name := range names {
		if !isCachedFile(name) {
			continue
		}
		stat, err := statAt(shard, name)
		if err == nil {
			entries = append(entries, entry{shard: index, name: name, size: footprint(stat.Size), lastUse: stat.Mtim.Nano()})
		} else if !errors.Is(err, fs.ErrNotExist) {
			return entries, err
		}
	}
	return entries, nil
}

// remove deletes a cached file. It also succeeds if another process has just done so.
func (d *Dir) remove(e entry) bool {
	shard, err := d.openShard(e.shard)
	if err != nil {
		return false
	}
	defer shard.Close()

	err = removeAt(shard, e.name)
	return err == nil || errors.Is(err, fs.ErrNotExist)
}

// recount sets a shard's record to the size of its files. It also removes the file of a killed writer.
func (d *Dir) recount(ledger ledgerFile, index int) error {
	shard, err := d.lockShard(index)
	if err != nil {
		return err
	}
	defer shard.Close()

	_ = removeAt(shard, incompleteFile)
	entries, err := d.list(index)
	if err != nil {
		return err
	}
	return ledger.write(index, sizeOf(entries))
}

func sizeOf(entries []entry) (size int64) {
	for _, e := range entries {
		size += e.size
	}
	return size
}
