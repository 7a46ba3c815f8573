package index

import (
	"errors"
	"fmt"
	"hash/crc32"
	"sync"
	"sync/atomic"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
)

// A Table is the index of one store.
//
// The methods that change layers, and Capture, are called writers. The caller must not run two
// writers at a time. All other methods are safe for concurrent use.
type Table struct {
	// Corrupt is called when a writer has given up a page of a chunk. It must not use the Table. Set it
	// before the first use.
	Corrupt func(chunk.Ref)

	db          *kv.DB
	data, pages *blockspace.Space
	probe       func() error
	suspects    chan chunk.Ref // see Suspects

	witnesses  Witnesses // of the last checkpoint; only checkpoints use it
	tombstones int       // at least the number of saved ones; only checkpoints use it
	hints      pageHints // only checkpoints use them

	// Only writers use these.
	references blockspace.Changes // to the data space, since the last Capture
	buffered   []chunk.Part       // the entries that may have Buffered locations
	scratch    []Entry
	before     []Entry
	arena      arena

	blocks     atomic.Int64       // with data, in all layers
	unmoved    atomic.Int64       // of these, in layer files
	removals   [256]atomic.Uint64 // see removalsAt
	settles    atomic.Uint64      // completed calls of Settle
	dirtyBytes atomic.Int64       // memory of the changes since the last Capture
	arenaBytes atomic.Int64       // allocated since then, including replaced records
	dirtyCount atomic.Int64       // chunks changed since the last Capture
	dbBytes    atomic.Int64       // pages in use in the database
	freeing    atomic.Bool        // a checkpoint would free or share blocks
	links      links
	leaks      leaks
	pageReads  atomic.Uint64
	stalls     atomic.Uint64

	counting sync.Mutex // acquired before mu
	sums     map[chunk.VolumeID]*sum
	summed   int // Invariant: the total size of sums

	mu           sync.Mutex // never held during I/O
	chunks       map[chunk.Ref]*state
	unsaved      map[chunk.VolumeID]map[uint32]*state // Invariant: the chunks that differ from the database
	garbage      []*state                             // deleted chunks whose blocks are not yet released
	saves        uint64                               // number of completed saves
	cacheBytes   int64                                // the limit of both caches together
	chunkCache   cache[*state]
	pageCache    cache[*page]
	deleted      int                           // chunks deleted since evictDeleted last searched the caches
	horizons     map[chunk.CopysetID]chunk.LSN // see Changed
	counts       deltas                        // since the last Capture
	savingCounts deltas                        // of the Capture in progress
	duplicates   duplicates
	altered      map[chunk.VolumeID]uint64
	edits        uint64 // Invariant: at least the largest value in altered
}

// removalsAt returns a counter that changes before a layer of a chunk with that index loses a part,
// or loses blocks in a purge.
func (t *Table) removalsAt(index uint32) *atomic.Uint64 {
	return &t.removals[index%uint32(len(t.removals))]
}

// state is a chunk in memory. Table.mu guards it.
type state struct {
	version
	changed          bool   // since the last Capture
	dirty            uint64 // subset of edited: changed since the last Capture
	written, purged  uint64 // parts to examine for compaction
	inheritedParts   uint64 // since the last Capture; their records may be in other chunks' pages
	linked, released bool   // since the last Capture, it may have begun or ceased to share blocks
	lastLink         uint64 // the number of the chunk's newest link to shared blocks, or 0; see links
	saving           bool   // a Capture has it
	hasLost          bool   // some layer may have lost a part
	cached           int64  // size in chunkCache; 0 if it is not listed there
	used             bool   // since eviction last considered it
}

// A cache lists the objects to evict, in the order of the CLOCK algorithm.
type cache[T any] struct {
	queue []T
	bytes int64
}

func (c *cache[T]) pop() (first T) {
	first, c.queue[0] = c.queue[0], first
	c.queue = c.queue[1:]
	return first
}

// scarceBytes replaces the size of the cache while the machine is short of memory.
const scarceBytes = 4 << 20

// SetCacheLimit changes the memory that the caches may take.
func (t *Table) SetCacheLimit(bytes int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cacheBytes = bytes
	t.evict()
}

// evict shrinks the caches to their limit. Directories may take half of it, because each serves
// many pages. mu must be held.
func (t *Table) evict() {
	limit := t.cacheBytes
	if t.chunkCache.bytes+t.pageCache.bytes > scarceBytes && buffer.Scarce() {
		limit = min(limit, scarceBytes)
	}
	for t.chunkCache.bytes > limit/2 {
		c := t.chunkCache.pop()
		if c.used && !c.changed && !c.saving {
			c.used, t.chunkCache.queue = false, append(t.chunkCache.queue, c)
			continue
		}
		t.evictChunk(c)
	}
	for t.pageCache.bytes > limit-t.chunkCache.bytes {
		p := t.pageCache.pop()
		if p.used {
			p.used, t.pageCache.queue = false, append(t.pageCache.queue, p)
			continue
		}
		t.evictPage(p)
	}
}

// evictChunk forgets a chunk that has left chunkCache, unless it has unsaved changes. mu must be held.
func (t *Table) evictChunk(c *state) {
	t.chunkCache.bytes, c.cached = t.chunkCache.bytes-c.cached, 0
	if !c.changed && !c.saving && t.chunks[c.ref] == c {
		delete(t.chunks, c.ref)
	}
}

// evictPage forgets the records of a page that has left pageCache. mu must be held.
func (t *Table) evictPage(p *page) {
	t.pageCache.bytes, p.cached = t.pageCache.bytes-p.cached.size(), recordSet{}
}

// cacheChunk makes a saved chunk subject to eviction. mu must be held.
func (t *Table) cacheChunk(c *state) {
	if c.cached == 0 {
		t.chunkCache.queue = append(t.chunkCache.queue, c)
	}
	size := c.size()
	t.chunkCache.bytes, c.cached = t.chunkCache.bytes+size-c.cached, size
}

// cachePage caches records of a page, unless that would displace others of it.
func (t *Table) cachePage(p *page, s recordSet) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !s.covers(p.cached.parts) {
		return
	}
	if p.cached.parts == 0 {
		t.pageCache.queue = append(t.pageCache.queue, p)
	}
	t.pageCache.bytes, p.cached = t.pageCache.bytes+s.size()-p.cached.size(), s
	t.evict()
}

// worthCaching returns the parts to cache when a lookup has to read a page. If the cache is full, a
// page gets all its records only at its second miss. Random requests rarely return to a page, and
// would allocate and evict a whole one each. mu must be held.
func (t *Table) worthCaching(p *page, part int) uint64 {
	if p.cached.parts == 0 && t.chunkCache.bytes+t.pageCache.bytes > t.cacheBytes-t.cacheBytes/8 {
		return 1 << part
	}
	return p.holds
}

// ErrWouldBlock means that a lookup would have to wait for the disk.
var ErrWouldBlock = errors.New("the index record is not cached")

// A LostError means that some records of a chunk are corrupt, or were. Another replica can restore
// them.
type LostError struct {
	Ref   chunk.Ref
	Parts uint64 // bitmap of those that the caller needed
	Cause error  // nil if the records are already marked as lost
}

func (e *LostError) Error() string {
	text := fmt.Sprintf("%v: index records of parts %#x of chunk %v", chunk.ErrDamaged, e.Parts, e.Ref)
	if e.Cause != nil {
		text += ": " + e.Cause.Error()
	}
	return text
}

// Unwrap returns [chunk.ErrDamaged].
func (e *LostError) Unwrap() error { return chunk.ErrDamaged }

// isLost reports whether err affects only some records of one chunk.
func isLost(err error) bool {
	_, lost := errors.AsType[*LostError](err)
	return lost
}

// lock locks mu and returns the state of a chunk, which it loads if wait is set. After an error, mu
// is not locked. Otherwise the caller must call unlock.
func (t *Table) lock(ref chunk.Ref, wait bool) (*state, error) {
	t.mu.Lock()
	for {
		if c := t.chunks[ref]; c != nil {
			c.used = true
			return c, nil
		}
		saves := t.saves
		t.mu.Unlock()
		if !wait {
			return nil, ErrWouldBlock
		}
		c, err := t.load(ref)
		if err != nil {
			return nil, err
		}
		t.mu.Lock()
		if t.saves == saves && t.chunks[ref] == nil { // otherwise c may be stale
			t.chunks[ref] = c
			t.cacheChunk(c)
		}
	}
}

func (t *Table) unlock() {
	t.evict()
	t.mu.Unlock()
}

// load reads a chunk's directory.
func (t *Table) load(ref chunk.Ref) (*state, error) {
	c := &state{version: version{ref: ref}}
	err := t.db.View(func(tx *bbolt.Tx) error {
		if value := confirmedDirectory(tx, ref); value != nil {
			c.directory = decodeDirectory(value)
			c.loadInherited(tx)
		}
		return nil
	})
	_, lost := c.parts()
	c.hasLost = lost != 0
	return c, err
}

// savedDirectory returns the encoded directory of a chunk, or nil. A chunk exists unless two buckets
// agree that it does not, so a lost write cannot expose the data of a clone's parent.
func savedDirectory(tx *bbolt.Tx, ref chunk.Ref) []byte {
	value := bucketChunks.Get(tx, chunkKey(ref))
	if value == nil && bucketRelatives.Has(tx, relativeKey(ref)) {
		bucketChunks.Abort(chunkKey(ref))
	}
	return value
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// readPage reads and verifies a page, and returns the records of some of its parts.
func (t *Table) readPage(ref chunk.Ref, p *page, parts uint64, wait bool) (recordSet, error) {
	content := buffer.Take(len(p.addrs) * chunk.BlockSize)
	defer buffer.Give(content)
	for i, a := range p.addrs {
		block := content[i*chunk.BlockSize:][:chunk.BlockSize]
		if !wait {
			if !t.pages.ReadCached(block, a) {
				return recordSet{}, ErrWouldBlock
			}
		} else if err := blockspace.Diagnose(func() error { return t.pages.Read(block, a) }, t.probe); errors.Is(err, blockspace.ErrBadSector) {
			return recordSet{}, &LostError{ref, parts, fmt.Errorf("page %d: %w", a, err)}
		} else if err != nil {
			return recordSet{}, fmt.Errorf("read index page %d of chunk %v: %w", a, ref, err)
		}
	}
	t.pageReads.Add(1)
	content = content[:p.length]
	if crc32.Checksum(content, castagnoli) != p.sum {
		return recordSet{}, &LostError{ref, parts, fmt.Errorf("page %d does not match its checksum", p.addrs[0])}
	}
	return recordSet{p.holds, content}.extract(parts), nil
}

// A part is the record of a part, and the layers that have lost their entry in it, ascending.
type part struct {
	record
	lost      []chunk.Seq
	inherited chunk.LSN // of its directory
}

func (d *directory) lostIn(i int) (lost []chunk.Seq) {
	for _, l := range d.layers {
		if l.lost>>i&1 != 0 {
			lost = append(lost, l.seq)
		}
	}
	return lost
}

// lookup returns the current record of part i of a chunk.
func (t *Table) lookup(ref chunk.Ref, i int, wait bool) (found part, err error) {
	for {
		epoch := t.pages.Epoch()
		c, err := t.lock(ref, wait)
		if err != nil {
			return part{}, err
		}
		var (
			p       *page
			records recordSet
			missing uint64 // the parts to read
		)
		if found.record, p = c.source(i); p != nil {
			records = p.cached
			if records.covers(1 << i) {
				p.used = true
			} else {
				missing = t.worthCaching(p, i)
			}
		}
		found.lost, found.inherited = nil, c.inherited
		if c.hasLost {
			found.lost = c.lostIn(i)
		}
		t.unlock()
		if p == nil {
			return found, nil
		}
		if missing != 0 {
			records, err = t.readPage(ref, p, missing, wait)
			if t.pages.Epoch() != epoch {
				continue // the page may have been reused
			}
			if err != nil {
				return part{}, t.suspect(ref, err)
			}
			t.cachePage(p, records)
		}
		found.record = records.record(i)
		return found, nil
	}
}

// outline returns a copy of a chunk's current version.
func (t *Table) outline(ref chunk.Ref) (version, error) {
	c, err := t.lock(ref, true)
	if err != nil {
		return version{}, err
	}
	defer t.unlock()
	return c.clone(), nil
}

// readRecords calls fn for the records of some parts of v, page by page. It does not fill the cache. It
// returns the parts whose page is unreadable, and the error for one of them. An error that is not
// the page's fault ends the call.
func (t *Table) readRecords(v *version, parts uint64, fn func(part int, r record)) (unreadable uint64, err error) {
	for i := range Each(parts & v.edited) {
		fn(i, v.records[rank(v.edited, i)])
	}
	for _, p := range v.pages {
		wanted := p.live & parts &^ v.edited
		if wanted == 0 {
			continue
		}
		records, failed := t.recordsIn(v.ref, p.page, wanted)
		if isLost(failed) {
			unreadable, err = unreadable|wanted, failed
			continue
		} else if failed != nil {
			return unreadable | wanted, failed
		}
		for i := range Each(wanted) {
			fn(i, records.record(i))
		}
	}
	return unreadable, err
}

// recordsIn returns at least the given parts of a page, from the cache or the disk.
func (t *Table) recordsIn(ref chunk.Ref, p *page, parts uint64) (recordSet, error) {
	t.mu.Lock()
	cached := p.cached
	t.mu.Unlock()
	if cached.covers(parts) {
		return cached, nil
	}
	records, err := t.readPage(ref, p, parts, true)
	return records, t.suspect(ref, err)
}

// A snapshot holds all records of a chunk as of one moment.
type snapshot struct {
	version
	parts      [chunk.Parts]record
	unreadable uint64 // parts in a corrupt page
}

// snapshot reads all records of a chunk. It does not fill the page cache.
func (t *Table) snapshot(ref chunk.Ref) (*snapshot, error) {
	for {
		epoch := t.pages.Epoch()
		v, err := t.outline(ref)
		if err != nil {
			return nil, err
		}
		s := &snapshot{version: v}
		s.unreadable, err = t.readRecords(&v, all, func(i int, r record) { s.parts[i] = r })
		if err != nil && !isLost(err) {
			return nil, err
		}
		if s.unreadable == 0 || t.pages.Epoch() == epoch {
			return s, nil
		}
	}
}

// Prefetch caches the records of some parts of a chunk. It returns [ErrWouldBlock] unless it may
// wait for the disk or did not have to.
func (t *Table) Prefetch(ref chunk.Ref, parts uint64, wait bool) error {
	for i := range Each(parts) {
		if _, err := t.lookup(ref, i, wait); err != nil {
			return err
		}
	}
	return nil
}

// Entry returns one part of a layer.
func (t *Table) Entry(of chunk.Part) (e Entry, err error) {
	p, err := t.lookup(of.Ref, int(of.Part), true)
	p.decode(of.Seq, &e)
	return e, err
}

// decode sets e to the entry of a layer, which may be empty.
func (p *part) decode(seq chunk.Seq, e *Entry) {
	e.Seq, e.LSN, e.Data, e.Zero, e.Lost, e.forgot = seq, 0, 0, 0, false, false
	if raw, ok := p.find(seq); ok {
		raw.decode(e, p.inherited)
	}
	for _, lost := range p.lost {
		e.Lost = e.Lost || lost == seq
	}
}

// Stats holds the counters of a Table.
type Stats struct {
	Blocks  int64 // with data, counted in every layer
	Unmoved int64 // subset of Blocks in layer files

	DirtyBytes int64 // memory of the changes since the last Capture
	TxBytes    int64 // estimate of the database pages that saving them rewrites, which bbolt holds in memory
	SaveBytes  int64 // estimate of the disk space needed to save them
	Freeing    bool  // a checkpoint would free or share blocks

	PageReads uint64 // since Open
	Stalls    uint64 // lookups for which a writer had to wait
}

// leavesPerChunk is the number of database pages that saving any change of a chunk rewrites: those of
// its directory and its membership.
const leavesPerChunk = 2

// Stats returns the counters.
func (t *Table) Stats() Stats {
	dirty := t.dirtyBytes.Load()
	return Stats{
		Blocks: t.blocks.Load(), Unmoved: t.unmoved.Load(),
		DirtyBytes: max(dirty, t.arenaBytes.Load()), SaveBytes: 2*dirty + t.dirtyCount.Load()*chunk.BlockSize, Freeing: t.freeing.Load(),
		TxBytes:   min(t.dirtyCount.Load()*leavesPerChunk*chunk.BlockSize, t.dbBytes.Load()),
		PageReads: t.pageReads.Load(), Stalls: t.stalls.Load(),
	}
}

// CacheBytes returns the memory that the caches take.
func (t *Table) CacheBytes() int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.chunkCache.bytes + t.pageCache.bytes
}
