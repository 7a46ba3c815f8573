package bolt

import (
	"hash/maphash"
	"os"
	"sync/atomic"
	"time"
	"unsafe"

	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"
)

// bbolt reads its file through a mapping. A goroutine that waits in a page fault counts as running, so the
// garbage collector cannot stop the world. If the drive hangs, the whole process then stops. A goroutine that
// waits in a system call does no such harm. The functions in this file therefore load pages before bbolt touches
// them. They ignore errors, which the access itself reports.

// fetchPeriod is the time for which a fetched page is assumed to stay in memory. Fetching all pages of each
// lookup would triple its time.
const fetchPeriod = 10 * time.Second

// A fetchKey identifies the fetch of some adjacent pages during one fetchPeriod.
type fetchKey struct {
	db        *bbolt.DB
	period    int64
	id, count uint64
}

var (
	// fetched holds the hashes of recent fetchKeys. A hash replaces any other at its position.
	fetched   [16 << 10]atomic.Uint64
	fetchSeed = maphash.MakeSeed()
)

func currentFetchPeriod() int64 { return time.Now().UnixNano() / int64(fetchPeriod) }

// fetch loads count pages into memory, unless that was done lately. It does nothing before Linux 5.14.
func (g *Guard) fetch(id, count uint64) {
	if g.db == nil {
		return
	}
	hash := maphash.Comparable(fetchSeed, fetchKey{g.db, g.period, id, count})
	recent := &fetched[hash%uint64(len(fetched))]
	if recent.Load() == hash {
		return
	}
	start, end := id*uint64(g.pageSize), (id+count)*uint64(g.pageSize)
	start -= start % uint64(os.Getpagesize()) // the file may be from a machine with smaller pages
	_ = unix.Madvise(g.file[start:end], unix.MADV_POPULATE_READ)
	recent.Store(hash)
}

// lockMetaPages keeps in memory the two pages that each transaction reads before it has a [Guard]. That lasts until
// the file outgrows its first mapping.
func lockMetaPages(db *bbolt.DB) {
	info := db.Info()
	_ = unix.Mlock(mapping(info, 2*int64(info.PageSize)))
}

// mapping returns the first n bytes of the mapped file.
func mapping(info *bbolt.Info, n int64) []byte {
	return unsafe.Slice(*(**byte)(unsafe.Pointer(&info.Data)), n)
}
