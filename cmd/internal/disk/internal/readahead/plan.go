package readahead

import (
	"bytes"
	"slices"
)

const (
	// pageSize is the unit in which a plan counts reads.
	pageSize = 4 << 10
	// zoneSize is the largest range that a plan selects. It is the size of a chunk, so a fetch needs only drives
	// that a read has needed too. That is why a volume with stripes gets no cache.
	zoneSize = 16 << 20
	// maxZones bounds the history of reads, which takes 4 KiB for each zone.
	maxZones = 1024
	// maxSweeps bounds the selected ranges. The oldest ones make room.
	maxSweeps = 16

	// streamSize is the size from which a read that continues an earlier one belongs to the kernel's read-ahead.
	streamSize = 128 << 10

	firstCredit = 4 << 20
	// maxCredit limits how long past hits can pay for useless fetches.
	maxCredit = 16 << 20
	// missShare is the inverse of the part of a missed read's time that the plan may risk on fetches.
	missShare = 4
	// maxHalvings limits how often useless fetches halve that part. Without any fetch, there could be no new hit.
	maxHalvings = 6
)

// A plan selects the blocks to fetch, by two rules.
//
// Reads cluster in an aligned range if they lie in at least two of its quarters, and their round trips have cost
// as much as fetching the whole range would. A missed read selects the largest such range around it. So the ranges are
// large where round trips are long, or where reads are dense.
//
// Fetches must pay. Each one spends credit, and each hit earns the value of the round trip that it has saved.
// A miss earns a little too, so that the plan tries again when the pattern of reads changes. That amount halves each
// time the plan has spent firstCredit without a hit.
type plan struct {
	zones  map[int64]*zone
	sweeps []sweep // the newest is last, and comes first
	credit int64   // in bytes
	risked int64   // the bytes that were fetched since the last hit
}

// A zone is the history of one aligned range of zoneSize.
type zone struct {
	reads [zoneSize / pageSize]byte // 1 for each page at which a read has begun

	// sent marks the blocks that the server was asked for, by a fetch or by a read of the whole block.
	// The disk's machine usually keeps what it has read, so the plan selects no block twice.
	sent [zoneSize / BlockSize]bool
}

// A sweep visits the blocks of a selected range. It begins at the missed read, and wraps around at the range's end.
type sweep struct {
	first, count int64 // the range, in blocks
	start        int64 // the block of the read
	visited      int64
}

func newPlan() plan { return plan{zones: make(map[int64]*zone), credit: firstCredit} }

// zoneAt returns the history of the zone that contains an offset.
func (p *plan) zoneAt(offset int64) *zone {
	if z := p.zones[offset/zoneSize]; z != nil {
		return z
	}

	if len(p.zones) == maxZones {
		clear(p.zones)
	}
	z := new(zone)
	p.zones[offset/zoneSize] = z
	return z
}

// sent returns the mark of a block: see zone.sent.
func (p *plan) sent(block int64) *bool {
	offset := block * BlockSize
	return &p.zoneAt(offset).sent[offset%zoneSize/BlockSize]
}

func (p *plan) earn(n int64) { p.credit = min(p.credit+n, maxCredit) }

// count adds a read to the history.
func (p *plan) count(r Range) { p.zoneAt(r.Offset).reads[r.Offset%zoneSize/pageSize] = 1 }

func (p *plan) hit(r Range, tripValue int64) {
	p.count(r)
	p.earn(tripValue + r.Length)
	p.risked = 0
}

// miss records a read that goes to the server. isKept says whether the cache has or awaits the read's first block.
func (p *plan) miss(r Range, isKept bool, tripValue int64) {
	block := r.Offset / BlockSize
	isStream := r.Length >= streamSize && block > 0 && *p.sent(block - 1)

	// The block has arrived before, and both caches have lost it. They have probably lost its neighbors too.
	if *p.sent(block) && !isKept {
		*p.zoneAt(r.Offset) = zone{}
	}
	for whole := (r.Offset + BlockSize - 1) / BlockSize; whole < r.end()/BlockSize; whole++ {
		*p.sent(whole) = true
	}
	if isStream { // fetches would duplicate the kernel's next reads
		return
	}

	p.count(r)
	halvings := min(p.risked/firstCredit, maxHalvings)
	p.earn(tripValue / missShare >> halvings)

	if size := p.zoneAt(r.Offset).clusterAround(r.Offset%zoneSize, tripValue); size > 0 {
		count := size / BlockSize
		p.add(sweep{first: block - block%count, count: count, start: block})
	}
}

// clusterAround returns the size of the largest aligned range around an offset in which reads cluster, or 0.
func (z *zone) clusterAround(offset, tripValue int64) int64 {
	for size := int64(zoneSize); size >= BlockSize; size /= 4 {
		pages := z.reads[(offset-offset%size)/pageSize:][:size/pageSize]

		var reads, usedQuarters int64
		for quarter := range slices.Chunk(pages, len(pages)/4) {
			n := int64(bytes.Count(quarter, []byte{1}))
			reads += n
			usedQuarters += min(n, 1)
		}

		if usedQuarters >= 2 && reads*tripValue >= size {
			return size
		}
	}
	return 0
}

// add puts a sweep before all others. It replaces those within its range.
func (p *plan) add(s sweep) {
	isWithin := func(old sweep) bool { return s.first <= old.first && old.first+old.count <= s.first+s.count }
	p.sweeps = slices.DeleteFunc(p.sweeps, isWithin)

	if len(p.sweeps) == maxSweeps {
		p.sweeps = slices.Delete(p.sweeps, 0, 1)
	}
	p.sweeps = append(p.sweeps, s)
}

// next returns the next selected block that the cache needs, and pays for it.
func (p *plan) next(needs func(block int64) bool) (block int64, ok bool) {
	if p.credit < BlockSize { // the sweeps that have not paid must not spend what later ones earn
		p.sweeps = p.sweeps[max(0, len(p.sweeps)-1):]
		return 0, false
	}

	for len(p.sweeps) > 0 {
		s := &p.sweeps[len(p.sweeps)-1]
		if s.visited == s.count {
			p.sweeps = p.sweeps[:len(p.sweeps)-1]
			continue
		}
		block = s.first + (s.start+s.visited)%s.count
		s.visited++

		if sent := p.sent(block); !*sent && needs(block) {
			*sent = true
			p.credit -= BlockSize
			p.risked += BlockSize
			return block, true
		}
	}
	return 0, false
}
