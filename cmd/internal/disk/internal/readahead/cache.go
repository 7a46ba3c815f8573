// Package readahead decides what the relay of a disk fetches before the disk asks for it, and stores the result.
// It does no I/O. Its caller reports each request and each reply, and sends the fetches.
//
// A read that the cache cannot answer costs a round trip. The plan (plan.go) selects the ranges in which reads cluster.
// It weighs their bytes against round trips, with the figures of the link (link.go).
//
// # Invariants
//
//   - A block holds what the server would return now, provided that all changes of the volume pass the caller.
//     For that, a block is neither stored nor fetched between the request and the reply of a write that overlaps it.
//     A fetch that was in flight at the write's request is discarded.
//   - A slot belongs to its fetch until EndFetch, also if the fetch is discarded.
//   - The first block is never cached, so a read of it tests the cluster.
package readahead

import (
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

const (
	// BlockSize is the size of a fetch. A gateway always has the memory to answer a read of this size in one piece.
	// It could report the failure of a later piece only by closing the connection.
	BlockSize = 64 << 10

	// maxFetches limits the fetches in flight. It leaves most of a gateway's queue to the disk's own requests.
	maxFetches = 64
)

// A Range is a part of the disk, in bytes.
type Range struct{ Offset, Length int64 }

// Overlaps reports whether two ranges share a byte.
func (r Range) Overlaps(other Range) bool { return r.Offset < other.end() && other.Offset < r.end() }

func (r Range) end() int64 { return r.Offset + r.Length }

// blocks returns the numbers of the first and the last block that r touches.
func (r Range) blocks() (first, last int64) { return r.Offset / BlockSize, (r.end() - 1) / BlockSize }

func rangeOf(block int64) Range { return Range{block * BlockSize, BlockSize} }

// A Cache serves one connection. It is not safe for concurrent use.
type Cache struct {
	diskSize int64
	memory   []byte // outside the heap, where the garbage collector would let it take twice its size

	slots  []slot
	oldest int             // the index of the slot that the next fetch tries first
	blocks map[int64]*slot // the blocks that are stored, or whose fetch is still valid

	fetches int     // in flight
	writes  []Range // in flight

	link link
	plan plan
}

// A slot is the memory for one block.
type slot struct {
	data     []byte
	block    int64
	fetching bool
}

// New returns the cache of a disk. memory is its size in bytes, and at least one block. The caller must close it.
func New(diskSize, memory int64) (*Cache, error) {
	count := int(memory / BlockSize)
	mapped, err := unix.Mmap(-1, 0, count*BlockSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return nil, os.NewSyscallError("mmap", err)
	}

	c := &Cache{diskSize: diskSize, memory: mapped, blocks: make(map[int64]*slot), plan: newPlan()}
	for data := range slices.Chunk(mapped, BlockSize) {
		c.slots = append(c.slots, slot{data: data})
	}
	return c, nil
}

// Close frees the memory. The caller must no longer use the data of any fetch.
func (c *Cache) Close() { _ = unix.Munmap(c.memory) }

// Empty discards all blocks, fetches and plans, and returns the memory to the kernel.
func (c *Cache) Empty() {
	clear(c.blocks)
	c.plan = newPlan()
	_ = unix.Madvise(c.memory, unix.MADV_DONTNEED) // fails only for locked memory
}

// Has reports whether the cache stores all of r.
func (c *Cache) Has(r Range) bool {
	if !c.contains(r) {
		return false
	}

	first, last := r.blocks()
	for block := first; block <= last; block++ {
		if s := c.blocks[block]; s == nil || s.fetching {
			return false
		}
	}
	return true
}

// contains reports whether r is a valid range of the disk.
func (c *Cache) contains(r Range) bool {
	return r.Offset >= 0 && r.Length > 0 && r.Length <= c.diskSize-r.Offset
}

// Copy fills p with the bytes at offset. Has must be true for them.
func (c *Cache) Copy(p []byte, offset int64) {
	for len(p) > 0 {
		n := copy(p, c.blocks[offset/BlockSize].data[offset%BlockSize:])
		p, offset = p[n:], offset+int64(n)
	}
}

// Hit records a read that the cache has answered without a request to the server.
func (c *Cache) Hit(r Range) { c.plan.hit(r, c.link.tripValue()) }

// BeginRead records a read that goes to the server. The cache may then have new fetches.
func (c *Cache) BeginRead(r Range) Trip {
	if c.contains(r) {
		isKept := c.blocks[r.Offset/BlockSize] != nil
		c.plan.miss(r, isKept, c.link.tripValue())
	}
	return c.link.begin()
}

// EndRead records the success of a read that BeginRead has recorded.
func (c *Cache) EndRead(r Range, t Trip) { c.link.end(t, r.Length) }

// BeginWrite must precede each request that may change r.
func (c *Cache) BeginWrite(r Range) {
	c.writes = append(c.writes, r)

	first, last := r.blocks()
	if last-first < int64(len(c.blocks)) {
		for block := first; block <= last; block++ {
			c.invalidate(block)
		}
		return
	}

	// A trim can cover far more blocks than the cache has.
	for block := range c.blocks {
		if r.Overlaps(rangeOf(block)) {
			c.invalidate(block)
		}
	}
}

// invalidate discards a block or its fetch, and allows the plan to select that block again.
func (c *Cache) invalidate(block int64) {
	if c.blocks[block] != nil {
		delete(c.blocks, block)
		*c.plan.sent(block) = false
	}
}

// EndWrite must follow the reply to that request, whether it has succeeded or failed.
func (c *Cache) EndWrite(r Range) {
	i := slices.Index(c.writes, r)
	c.writes = slices.Delete(c.writes, i, i+1)
}

// A Fetch is a read of one block, on the cache's behalf.
type Fetch struct {
	Range
	Data []byte // receives the block; the caller may fill it concurrently with other calls

	slot *slot
	trip Trip
}

// BeginFetch returns the next block to read, or nil if the cache wants none now. The caller must call EndFetch.
func (c *Cache) BeginFetch() *Fetch {
	// Two round trips of data keep the link busy. More would only delay the disk's own reads, which queue behind them.
	window := min(int(2*c.link.tripBytes()/BlockSize), maxFetches, len(c.slots))
	if c.fetches >= window {
		return nil
	}
	block, ok := c.plan.next(c.needs)
	if !ok {
		return nil
	}

	s := c.evict()
	s.block, s.fetching = block, true
	c.blocks[block] = s
	c.fetches++
	return &Fetch{Range: rangeOf(block), Data: s.data, slot: s, trip: c.link.begin()}
}

// needs reports whether a block is missing, and may be fetched now.
func (c *Cache) needs(block int64) bool {
	r := rangeOf(block)
	isCacheable := block > 0 && c.contains(r)
	isChanging := slices.ContainsFunc(c.writes, r.Overlaps)
	return isCacheable && !isChanging && c.blocks[block] == nil
}

// evict empties the oldest slot that has no fetch, and returns it. There must be such a slot.
func (c *Cache) evict() *slot {
	for {
		s := &c.slots[c.oldest]
		c.oldest = (c.oldest + 1) % len(c.slots)
		if !s.fetching {
			c.forget(s)
			return s
		}
	}
}

// forget discards a slot's block. After a write, another slot may hold a newer copy of that block, which stays.
func (c *Cache) forget(s *slot) {
	if c.blocks[s.block] == s {
		delete(c.blocks, s.block)
	}
}

// EndFetch records the reply to a fetch. filled says whether the fetch's Data has received the whole block.
func (c *Cache) EndFetch(f *Fetch, filled bool) {
	c.fetches--
	f.slot.fetching = false

	if !filled {
		c.forget(f.slot)
		return
	}
	c.link.end(f.trip, BlockSize)
}
