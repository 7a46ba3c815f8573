package index

import (
	"encoding/binary"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
)

// A Location specifies where a block is stored. Below [blockspace.Limit] it is an address in the data
// space.
type Location uint64

// The other kinds of location. Missing and InLayerFile have the block's position in its part added,
// so that neighbors form a run.
const (
	// Missing is the location of a block that was corrupt on every replica when it was copied.
	Missing = Location(blockspace.Limit)
	// InLayerFile is the location of a block that the conversion from format 6 has yet to move.
	InLayerFile = 2 * Missing
	// Buffered plus a number is the location of a block in the open write-back batch. Such a
	// location is never saved.
	Buffered = 3 * Missing
)

// Addr returns the address in the data space, if l is one.
func (l Location) Addr() (blockspace.Addr, bool) { return blockspace.Addr(l), l < Missing }

// isShareable reports whether two entries with this location have the same block.
func (l Location) isShareable() bool { return l < Missing || l >= Buffered }

// Unmoved reports whether the block is in a layer file.
func (l Location) Unmoved() bool { return l >= InLayerFile && l < Buffered }

const all = ^uint64(0)

// Each iterates over the positions of the set bits, in ascending order.
func Each(set uint64) func(yield func(int) bool) {
	return func(yield func(int) bool) {
		for ; set != 0 && yield(bits.TrailingZeros64(set)); set &= set - 1 {
		}
	}
}

// rank returns the number of set bits below position i.
func rank(set uint64, i int) int { return bits.OnesCount64(set & (1<<i - 1)) }

// An Entry is the content of one part of one layer.
type Entry struct {
	Seq        chunk.Seq
	LSN        chunk.LSN // of the last change
	Data, Zero uint64    // disjoint; the other blocks are absent
	// Lost means that the entry was in a corrupt page. It has only the blocks written since, and
	// the state of the others is unknown.
	Lost      bool
	forgot    bool                     // see Forget
	Sums      [chunk.PartBlocks]uint32 // of the blocks in Data
	Locations [chunk.PartBlocks]Location
}

// Set gives block i data.
func (e *Entry) Set(i int, at Location, sum uint32) {
	e.Data |= 1 << i
	e.Zero &^= 1 << i
	e.Locations[i], e.Sums[i] = at, sum
}

// SetZero marks blocks as zero.
func (e *Entry) SetZero(blocks uint64) {
	e.Data &^= blocks
	e.Zero |= blocks
}

// Forget marks e as lost, because the current change has an unknown effect on it.
func (e *Entry) Forget() { e.Lost, e.forgot = true, true }

// Unknown returns the blocks whose state is lost.
func (e *Entry) Unknown() uint64 {
	if !e.Lost {
		return 0
	}
	return ^(e.Data | e.Zero)
}

// Unstored returns the data blocks whose location is [Missing].
func (e *Entry) Unstored() (blocks uint64) {
	for j := range Each(e.Data) {
		if at := e.Locations[j]; at >= Missing && at < InLayerFile {
			blocks |= 1 << j
		}
	}
	return blocks
}

func (e *Entry) empty() bool { return e.Data|e.Zero == 0 }

// A record holds the entries of one part in all layers of a chunk, newest first. It is immutable.
// The first entry may be stored separately, so that a write does not copy the older ones.
//
// An entry is encoded as:
//
//	uvarint length of the rest | uvarint sequence number | set data | set zero | uvarint LSN
//	u32 checksum of each data block, little-endian
//	runs that cover the data blocks in order: u8 number of blocks | uvarint base
//
// The location of a block is the base of its run plus its position in the part, so a slot remains
// one run when some of its blocks are freed. See appendSet for the encoding of a set. The LSN may be
// a placeholder (sharedpage.go).
type record struct{ head, rest []byte }

func (r record) len() int { return len(r.head) + len(r.rest) }

// A rawEntry is an entry of which only the start is decoded.
type rawEntry struct {
	seq        chunk.Seq
	data, zero uint64
	body       []byte // from the LSN on
	encoded    []byte
}

func (e *rawEntry) has() uint64 { return e.data | e.zero }

// next decodes the first entry into e and removes it. It reports false if r is empty. Pages have
// checksums, so the encoding is trusted.
func (r *record) next(e *rawEntry) bool {
	from := &r.head
	if len(r.head) == 0 {
		from = &r.rest
		if len(r.rest) == 0 {
			return false
		}
	}
	length, b := uvarint(*from)
	end := len(*from) - len(b) + int(length)
	e.encoded, *from = (*from)[:end], (*from)[end:]
	seq, b := uvarint(b[:length])
	e.seq = chunk.Seq(seq)
	e.data, b = parseSet(b)
	e.zero, e.body = parseSet(b)
	return true
}

// find returns the entry of a layer.
func (r record) find(seq chunk.Seq) (e rawEntry, ok bool) {
	for r.next(&e) && e.seq >= seq {
		if e.seq == seq {
			return e, true
		}
	}
	return rawEntry{}, false
}

// entries appends the entries to list, newest first.
func (r record) entries(list []rawEntry) []rawEntry {
	for e := (rawEntry{}); r.next(&e); {
		list = append(list, e)
	}
	return list
}

// lsn returns the LSN of the last change. inherited is that of the entry's directory.
func (e *rawEntry) lsn(inherited chunk.LSN) chunk.LSN {
	lsn, _ := uvarint(e.body)
	if chunk.LSN(lsn) == inheritedLSN {
		return inherited
	}
	return chunk.LSN(lsn)
}

// blocks returns the encoded checksums and locations.
func (e *rawEntry) blocks() []byte {
	_, blocks := uvarint(e.body)
	return blocks
}

// isStored reports whether all data blocks are in the data space.
func (e *rawEntry) isStored() bool {
	for runs := e.blocks()[4*bits.OnesCount64(e.data):]; len(runs) > 0; {
		base, rest := uvarint(runs[1:])
		if Location(base) >= Missing {
			return false
		}
		runs = rest
	}
	return true
}

// each calls fn for the data blocks in wanted, in order.
func (e *rawEntry) each(wanted uint64, fn func(i int, at Location, sum uint32)) {
	sums := e.blocks()
	runs := sums[4*bits.OnesCount64(e.data):]
	var base uint64
	covered := 0
	for wanted &= e.data; wanted != 0; wanted &= wanted - 1 {
		i := bits.TrailingZeros64(wanted)
		n := rank(e.data, i)
		for covered <= n {
			covered += int(runs[0])
			base, runs = uvarint(runs[1:])
		}
		fn(i, Location(base)+Location(i), binary.LittleEndian.Uint32(sums[4*n:]))
	}
}

// decode decodes e. For inherited, see lsn.
func (e *rawEntry) decode(into *Entry, inherited chunk.LSN) {
	into.Seq, into.LSN, into.Data, into.Zero, into.Lost = e.seq, e.lsn(inherited), e.data, e.zero, false

	sums := e.blocks()
	runs := sums[4*bits.OnesCount64(e.data):]
	for left := e.data; left != 0; {
		length := runs[0]
		base, next := uvarint(runs[1:])
		for range length {
			i := bits.TrailingZeros64(left) % chunk.PartBlocks
			into.Locations[i], into.Sums[i] = Location(base)+Location(i), binary.LittleEndian.Uint32(sums)
			left, sums = left&(left-1), sums[4:]
		}
		runs = next
	}
}

// maxEntryLen bounds the length of an encoded entry.
const maxEntryLen = 48 + chunk.PartBlocks*(4+1+binary.MaxVarintLen64)

// appendTo appends the encoding of e to b, unless e is empty.
func (e *Entry) appendTo(b []byte) []byte {
	if e.empty() {
		return b
	}
	var scratch [maxEntryLen]byte
	p := appendSet(appendSet(binary.AppendUvarint(scratch[:0], uint64(e.Seq)), e.Data), e.Zero)
	p = binary.AppendUvarint(p, uint64(e.LSN))
	for i := range Each(e.Data) {
		p = binary.LittleEndian.AppendUint32(p, e.Sums[i])
	}
	count, base := 0, Location(0) // the position of the current run's count, and its base
	for i := range Each(e.Data) {
		if count == 0 || e.Locations[i]-Location(i) != base {
			count, base = len(p), e.Locations[i]-Location(i)
			p = binary.AppendUvarint(append(p, 0), uint64(base))
		}
		p[count]++
	}
	var length [binary.MaxVarintLen16]byte
	n := binary.PutUvarint(length[:], uint64(len(p)))
	return append(append(b, length[:n]...), p...)
}

// with returns r with the given entries, which are sorted newest first. Empty ones are removed.
func (r record) with(entries []Entry, memory *arena) record {
	var e rawEntry
	after := r
	if more := after.next(&e); len(entries) == 1 && (!more || e.seq <= entries[0].Seq) {
		rest := after.rest
		if more && e.seq < entries[0].Seq {
			rest = memory.keep(append(append(memory.spare(r.len()), r.head...), r.rest...))
		} else if len(r.head) == 0 {
			rest = memory.keep(append(memory.spare(len(rest)), rest...)) // it may be part of a page, which must not stay in memory
		}
		return record{memory.keep(entries[0].appendTo(memory.spare(maxEntryLen + 2))), rest}
	}
	b := make([]byte, 0, r.len()+16*len(entries))
	for r.next(&e) {
		replaced := false
		for ; len(entries) > 0 && entries[0].Seq >= e.seq; entries = entries[1:] {
			b, replaced = entries[0].appendTo(b), entries[0].Seq == e.seq
		}
		if !replaced {
			b = append(b, e.encoded...)
		}
	}
	for i := range entries {
		b = entries[i].appendTo(b)
	}
	return record{rest: b}
}

// An arena allocates the memory of edited records in slabs, so that a write does not allocate.
type arena struct {
	free      []byte // empty, with the rest of the current slab as its capacity
	allocated int64  // bytes of all slabs
}

const slabBytes = 32 << 10

// spare returns an empty slice to which n bytes can be appended. Pass the result to keep.
func (a *arena) spare(n int) []byte {
	if cap(a.free) < n {
		a.free = make([]byte, 0, max(n, slabBytes))
		a.allocated += int64(cap(a.free))
	}
	return a.free
}

func (a *arena) keep(b []byte) []byte {
	a.free = b[len(b):]
	return b[:len(b):len(b)]
}

func uvarint(b []byte) (uint64, []byte) {
	if b[0] < 0x80 {
		return uint64(b[0]), b[1:]
	}
	x, n := binary.Uvarint(b)
	return x, b[n:]
}

// The first byte of an encoded set.
const (
	setBitmap = 8    // a little-endian u64 follows; a smaller value counts the positions that follow
	setFull   = 9    // all positions
	setSingle = 0x40 // plus the only position
)

// appendSet appends the encoding of a set of the numbers 0 to 63.
func appendSet(b []byte, set uint64) []byte {
	switch n := bits.OnesCount64(set); {
	case n == 1:
		return append(b, setSingle+byte(bits.TrailingZeros64(set)))
	case set == all:
		return append(b, setFull)
	case n >= setBitmap:
		return binary.LittleEndian.AppendUint64(append(b, setBitmap), set)
	default:
		b = append(b, byte(n))
		for i := range Each(set) {
			b = append(b, byte(i))
		}
		return b
	}
}

func parseSet(b []byte) (set uint64, rest []byte) {
	switch tag := b[0]; {
	case tag >= setSingle:
		return 1 << (tag - setSingle), b[1:]
	case tag == setFull:
		return all, b[1:]
	case tag == setBitmap:
		return binary.LittleEndian.Uint64(b[1:]), b[9:]
	default:
		for _, i := range b[1 : 1+tag] {
			set |= 1 << i
		}
		return set, b[1+tag:]
	}
}
