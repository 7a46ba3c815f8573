// Package unitcache stores the data that a job reads from a volume in a local directory, for this job and later ones.
//
// A volume consists of units of 256 KiB. Each cached unit is a file that is named by its SHA-256. A list for each
// volume has the last known hashes, and the order in which the last job read the units (list.go). The plan selects the
// units to prefetch (plan.go), and the link decides how many at a time (link.go).
//
// # Invariants
//
//   - No file is trusted. A job uses a unit only after the source has sent it, or has confirmed the hash that the job
//     has computed from the file. Each read then checks the file against checksums in memory (content.go).
//   - Only Source.Read can fail a read. It supplies all data that the cache cannot supply in time.
//   - Only data from Source.Fetch is stored, and no fetch outlasts Close.
package unitcache

import (
	"context"
	"crypto/sha256"
	"fmt"
	"sync"
	"time"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/localdir"
)

const (
	unitSize = 256 << 10

	// maxUnits limits the units in memory and in a list. They cover 64 GiB.
	maxUnits = 1 << 18
)

// A Source supplies a volume's content, which must not change while the cache is open.
// The data that it returns comes from package buffer, and then belongs to the cache.
type Source interface {
	// Read reads a range of any alignment. It waits for the end of an outage.
	Read(ctx context.Context, off, n int64) ([]byte, error)

	// Fetch makes one attempt to read a range. If have is the range's SHA-256, it may report same instead of data.
	Fetch(ctx context.Context, off, n int64, have *[sha256.Size]byte) (data []byte, same bool, err error)
}

// Options describe a volume.
type Options struct {
	User   string // identifies the cluster and its user; different users share no files
	Volume string // selects the list
	Size   int64  // in bytes

	// Striped disables prefetches. They could wait for a lost drive that no read needs, and a server disconnects the
	// whole disk for such a wait.
	Striped bool
}

// A Cache serves the reads of one job. It is safe for concurrent use.
type Cache struct {
	source  Source
	options Options
	files   files
	hints   map[int64]hash // from the list, by unit; never changes

	ctx     context.Context // of all loads; Close cancels it while it holds mu
	cancel  context.CancelFunc
	loaders sync.WaitGroup
	closing sync.Once

	readWorkers, prefetchWorkers chan struct{} // semaphores

	mu     sync.Mutex // guards the fields below, and those of each unit
	units  map[int64]*unit
	order  []int64 // the units that the job has read, by first use
	loads  int     // in progress
	plan   plan
	link   link
	stores storeHealth
}

// A unit is the state of a unit that the job has read or prefetched.
type unit struct {
	content *content // nil unless the unit is cached
	load    *load    // nil unless a load is in progress
	isUsed  bool     // by a read

	// penalty is how many bytes the job must read from the source before the unit is loaded again. Without it, each small
	// read would fetch a whole unit from a cache that keeps losing its files.
	penalty int
}

// Open returns the cache of a volume, and starts to prefetch the units that the last job has read.
// The caller must close the cache before dir.
func Open(dir *localdir.Dir, source Source, o Options) *Cache {
	files := newFiles(dir, o)
	last := files.readList()
	c := &Cache{
		source:  source,
		options: o,
		files:   files,
		hints:   last.hashes(),
		units:   make(map[int64]*unit),
		plan:    newPlan(last.replay(), int(min(dir.Capacity()/unitSize, maxUnits))),
		link:    newLink(),

		readWorkers:     make(chan struct{}, readWorkers),
		prefetchWorkers: make(chan struct{}, prefetchWorkers),
	}
	c.ctx, c.cancel = context.WithCancel(context.Background())

	c.mu.Lock()
	defer c.mu.Unlock()
	c.prefetchLocked()
	return c
}

// Close ends all fetches, and stores the volume's list. The source may change afterwards.
// Reads continue to work, but bypass the cache.
func (c *Cache) Close() {
	c.closing.Do(func() {
		c.mu.Lock()
		c.cancel()
		c.mu.Unlock()
		c.loaders.Wait()

		// Another job may have replaced the list since Open.
		order, hashes := c.results()
		c.files.writeList(c.files.readList().updated(order, hashes))
	})
}

// results returns the order of the job's reads, and the hashes of the cached units.
func (c *Cache) results() ([]int64, map[int64]hash) {
	c.mu.Lock()
	defer c.mu.Unlock()

	hashes := make(map[int64]hash, len(c.units))
	for index, u := range c.units {
		if u.content != nil {
			hashes[index] = u.content.hash
		}
	}
	return c.order, hashes
}

// A part is the intersection of a read with a unit.
type part struct {
	off  int64 // in the volume
	data []byte

	unit    *unit
	content *content // the unit's, when the read began
	load    *load    // likewise
}

// ReadAt fills p with the volume's content at off.
func (c *Cache) ReadAt(ctx context.Context, p []byte, off int64) error {
	if off < 0 || int64(len(p)) > c.options.Size-off {
		return fmt.Errorf("a read of length %d at offset %d is outside the volume", len(p), off)
	}
	parts, isOpen := c.beginRead(p, off)
	if !isOpen {
		return c.readSource(ctx, p, off)
	}

	// One request covers all parts that the cache cannot supply.
	from, to := len(p), 0
	for _, part := range parts {
		if !c.readPart(ctx, part) {
			start := int(part.off - off)
			from, to = min(from, start), start+len(part.data)
		}
	}
	if to == 0 {
		return nil
	}
	return c.readSource(ctx, p[from:to], off+int64(from))
}

// beginRead splits a read into parts, and starts to load all of its missing units.
func (c *Cache) beginRead(p []byte, off int64) (parts []part, isOpen bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() != nil {
		return nil, false
	}

	for len(p) > 0 {
		n := min(len(p), int(unitSize-off%unitSize))
		u := c.useLocked(off/unitSize, n)
		parts = append(parts, part{off: off, data: p[:n], unit: u, content: u.content, load: u.load})
		p, off = p[n:], off+int64(n)
	}
	c.prefetchLocked()
	return parts, true
}

// useLocked records a read of n bytes of a unit, and starts to load the unit if that is worthwhile.
func (c *Cache) useLocked(index int64, n int) *unit {
	u := c.unitLocked(index)
	isMissing := u.content == nil && u.load == nil
	if !u.isUsed {
		u.isUsed = true
		c.plan.use(index, isMissing, c.link.reach(c.kindOf(index)), c.link.missCost())
		if len(c.order) < maxUnits {
			c.order = append(c.order, index)
		}
	}

	switch {
	case !isMissing:
	case u.penalty > 0:
		u.penalty -= n
	case c.loads < maxLoads:
		c.startLocked(u, &load{index: index})
	}
	return u
}

// unitLocked returns the state of a unit. To create it, it may forget an arbitrary other unit.
func (c *Cache) unitLocked(index int64) *unit {
	if u := c.units[index]; u != nil {
		return u
	}

	if len(c.units) >= maxUnits {
		for other := range c.units {
			delete(c.units, other)
			break
		}
	}
	c.units[index] = new(unit)
	return c.units[index]
}

// readPart fills a part from the cache, and reports whether it has succeeded.
func (c *Cache) readPart(ctx context.Context, p part) bool {
	if p.load != nil {
		p.content = c.await(ctx, p.load)
	}
	if p.content == nil {
		return false
	}
	if c.files.read(p.content, p.data, int(p.off%unitSize)) {
		return true
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if p.unit.content == p.content {
		p.unit.content, p.unit.penalty = nil, unitSize-len(p.data)
	}
	return false
}

// await returns the result of a load, or nil if the load fails or stalls.
func (c *Cache) await(ctx context.Context, l *load) *content {
	for {
		// The timeout grows while a slow link delivers the replies to earlier fetches.
		c.mu.Lock()
		result, remaining := l.result, c.link.stallTimeout()-time.Since(l.began)
		c.mu.Unlock()
		if result != nil || remaining <= 0 {
			return result
		}

		select {
		case <-l.done:
			return l.result
		case <-ctx.Done():
			return nil
		case <-time.After(min(remaining, minStallTimeout)):
		}
	}
}

func (c *Cache) readSource(ctx context.Context, p []byte, off int64) error {
	if len(p) == 0 {
		return nil
	}
	data, err := c.source.Read(ctx, off, int64(len(p)))
	if err != nil {
		return err
	}
	if len(data) != len(p) {
		return fmt.Errorf("a read of length %d at offset %d has returned length %d", len(p), off, len(data))
	}

	copy(p, data)
	buffer.Give(data)
	return nil
}
