package localdir

import (
	"cmp"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// The cache leaves a tenth of the drive free, up to maxReserve bytes.
	maxReserve = 10 << 30

	// refillDelay is how long no process adds to the cache after an Evict.
	refillDelay = time.Minute

	// Eviction lists shards until it has sampleSize files, and deletes the least recently used ones.
	// It deletes at least minEvictedShare of their bytes, which spreads the cost of the listing over many files.
	sampleSize      = 512
	minEvictedShare = 1.0 / 8
)

// MakeRoom evicts cached files if the drive has less free space than its reserve plus bytes.
// It reports whether it has deleted any.
func (d *Dir) MakeRoom(bytes int64) (freed bool) {
	d.headroom.Store(bytes)
	if _, spare := d.freeSpace(); spare >= 0 {
		return false
	}

	d.evicting.Lock()
	defer d.evicting.Unlock()
	ledger, _ := d.openLedger() // eviction must also work on a drive that is too full for a ledger
	defer ledger.close()

	_, spare := d.freeSpace()
	return d.evictLocked(ledger, -spare)
}

// Evict deletes cached files of at least the given size, or else all, and reports whether it has deleted any.
// It is meant for a caller whose write has found the drive full, so all processes then stop caching for a minute.
func (d *Dir) Evict(bytes int64) (freed bool) {
	now := time.Now().Unix()
	d.lastFull.Store(now)
	evictionsBefore := d.evictions.Load()

	d.evicting.Lock()
	defer d.evicting.Unlock()
	ledger, _ := d.openLedger() // as in MakeRoom
	defer ledger.close()

	_ = ledger.write(lastFullRecord, now)
	d.evictLocked(ledger, max(bytes, 1))

	// A concurrent call may have deleted the last files. The caller's write then deserves another attempt too.
	return d.evictions.Load() > evictionsBefore
}

// Capacity returns the size in bytes that the cache may have now.
func (d *Dir) Capacity() int64 {
	ledger, _ := d.openLedger()
	defer ledger.close()
	return max(d.capacity(ledger.read().total()), 0)
}

// capacity returns the size that the cache may have, given its present size.
func (d *Dir) capacity(used int64) int64 {
	free, spare := d.freeSpace()
	limit := cmp.Or(d.limit, (used+free)/4)
	return min(limit, used+spare)
}

// freeSpace returns the drive's free bytes, and by how many they exceed the reserve and the headroom.
func (d *Dir) freeSpace() (free, spare int64) {
	var stat unix.Statfs_t
	err := at(d.own, "statfs", "", func(fd int) error { return unix.Fstatfs(fd, &stat) })
	if err != nil {
		return 0, 0
	}

	free = int64(stat.Bavail) * int64(stat.Frsize)
	reserve := min(int64(stat.Blocks)*int64(stat.Frsize)/10, maxReserve)
	return free, free - reserve - d.headroom.Load()
}

// makeCapacity evicts until the cache can take size more bytes.
func (d *Dir) makeCapacity(ledger ledgerFile, size int64, deadline time.Time) error {
	d.evicting.Lock()
	defer d.evicting.Unlock()

	for {
		usage := ledger.read()
		if isRecent(usage.lastFull) || isRecent(d.lastFull.Load()) {
			return errNoSpace
		}

		used := usage.total()
		capacity := d.capacity(used)
		uncounted := slices.Index(usage.shards[:], unknown)
		switch {
		case uncounted < 0 && used+size <= capacity:
			return nil
		case time.Now().After(deadline):
			return errOverCapacity
		case uncounted >= 0:
			if err := d.recount(ledger, uncounted); err != nil {
				return err
			}
		case size > capacity && used <= max(capacity, 0):
			return errNoSpace // eviction would not help
		default:
			freed := d.evictSampleLocked(ledger, used+size-capacity)
			if freed == 0 && ledger.read().total() == used {
				return errOverCapacity
			}
		}
	}
}

// isRecent reports whether a Unix time is within refillDelay. The clock may have been set back since.
func isRecent(seconds int64) bool { return time.Since(time.Unix(seconds, 0)).Abs() < refillDelay }

// evictLocked deletes cached files of at least the given size, or else all, and reports whether it has deleted any.
func (d *Dir) evictLocked(ledger ledgerFile, bytes int64) bool {
	remaining := bytes
	for remaining > 0 {
		freed := d.evictSampleLocked(ledger, remaining)
		if freed == 0 {
			break
		}
		remaining -= freed
	}
	return remaining < bytes
}

// evictSampleLocked deletes the least recently used files of the next shards, and returns their size.
// These shards give up their share of excess, which is the size by which the whole cache must shrink.
func (d *Dir) evictSampleLocked(ledger ledgerFile, excess int64) (freed int64) {
	shards, sample := d.sampleLocked()
	slices.SortFunc(sample, func(a, b entry) int { return cmp.Compare(a.lastUse, b.lastUse) })
	goal := max(excess/shardCount*int64(len(shards)), int64(minEvictedShare*float64(sizeOf(sample))))

	for _, e := range sample {
		if freed < goal && d.remove(e) {
			freed += e.size
		}
	}

	usage := ledger.read()
	for _, index := range shards {
		hadFiles := slices.ContainsFunc(sample, func(e entry) bool { return e.shard == index })
		if hadFiles || usage.shards[index] > 0 {
			_ = d.recount(ledger, index) // after a failure, the record stays too high, which is safe
		}
	}

	if freed > 0 {
		d.evictions.Add(1)
	}
	return freed
}

// sampleLocked returns the next shards in rotation, and their files.
func (d *Dir) sampleLocked() (shards []int, sample []entry) {
	for len(shards) < shardCount && len(sample) < sampleSize {
		entries, _ := d.list(d.nextShard) // an unreadable shard must not stop eviction from the others
		sample = append(sample, entries...)
		shards = append(shards, d.nextShard)
		d.nextShard = (d.nextShard + 1) % shardCount
	}
	return shards, sample
}
