package index

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math/bits"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
)

// A directory outlines a chunk and locates its records. It is encoded as:
//
//	uvarint copyset | uvarint LSN | uvarint data blocks | u8 inherits | uvarint number of layers
//	each layer: uvarint sequence number minus the previous one | set parts | set lost
//	each page: set holds | set live | uvarint length | u32 CRC32C | uvarint address of each block
type directory struct {
	copyset  chunk.CopysetID
	lsn      chunk.LSN // of the last change
	blocks   int64     // with data, in all layers
	inherits bool      // layer 0 or 1 may share blocks with a volume that has a smaller ID
	layers   []layerParts
	pages    []pageUse // never modified, only replaced
	pruned   chunk.LSN // of the last change that removed an entry; see stamps.go

	inherited chunk.LSN // bounds the last change of the entries that have inheritedLSN; see stamps.go
}

// layerParts lists the parts of a layer. A directory has them in ascending order.
type layerParts struct {
	seq   chunk.Seq
	parts uint64 // Invariant: not 0
	lost  uint64 // subset of parts; see Entry.Lost
	layerStamps
}

// A page holds the records of some parts of one chunk, each preceded by its length as a uvarint.
// It takes one block, unless it holds a single longer record. A page is never rewritten. Other chunks may refer to the
// same blocks (sharedpage.go), each with its own page object.
type page struct {
	holds  uint64 // parts
	length int
	sum    uint32
	addrs  []blockspace.Addr

	// Table.mu guards the rest.
	cached   recordSet // empty unless the page is listed in pageCache
	used     bool      // since eviction last considered it
	obsolete bool      // no chunk has the page any more
}

// A pageUse is a page with the parts for which it holds the current record.
type pageUse struct {
	*page
	live uint64
}

// A recordSet holds some or all records of a page, in the page's encoding. It is immutable.
type recordSet struct {
	parts   uint64
	encoded []byte
}

func (s recordSet) covers(parts uint64) bool { return parts&^s.parts == 0 }

// record returns the record of one of s.parts.
func (s recordSet) record(part int) record {
	for skip, rest := rank(s.parts, part), s.encoded; ; skip-- {
		n, b := uvarint(rest)
		if skip == 0 {
			return record{rest: b[:n:n]}
		}
		rest = b[n:]
	}
}

// extract returns a copy of some of s.parts. It overwrites s.
func (s recordSet) extract(parts uint64) recordSet {
	kept, rest := s.encoded[:0], s.encoded
	for i := range Each(s.parts) {
		n, b := uvarint(rest)
		if parts>>i&1 != 0 {
			kept = append(kept, rest[:len(rest)-len(b[n:])]...)
		}
		rest = b[n:]
	}
	return recordSet{parts, bytes.Clone(kept)}
}

// size estimates the memory that caching s retains, in bytes. That may include its page, after the
// directory has been evicted.
func (s recordSet) size() int64 {
	if s.parts == 0 {
		return 0
	}
	return int64(cap(s.encoded)) + pageBytes
}

// pageBytes estimates the memory of a page without its records.
const pageBytes = 128

func (d *directory) find(seq chunk.Seq) (int, bool) {
	if n := len(d.layers) - 1; n >= 0 && d.layers[n].seq == seq {
		return n, true
	}
	return slices.BinarySearchFunc(d.layers, seq, func(l layerParts, seq chunk.Seq) int { return cmp.Compare(l.seq, seq) })
}

// setPart records the state of one part of a layer.
func (d *directory) setPart(part int, e *Entry) {
	i, found := d.find(e.Seq)
	if !found {
		d.layers = slices.Insert(d.layers, i, layerParts{seq: e.Seq})
	}
	l, bit := &d.layers[i], uint64(1)<<part
	l.parts, l.lost = l.parts&^bit, l.lost&^bit
	if e.Lost {
		l.lost |= bit
	}
	if e.Lost || !e.empty() {
		l.parts |= bit
	}
	if l.parts == 0 {
		d.layers = slices.Delete(d.layers, i, i+1)
	}
}

// parts returns the parts that any layer has, and those that any layer has lost.
func (d *directory) parts() (parts, lost uint64) {
	for _, l := range d.layers {
		parts, lost = parts|l.parts, lost|l.lost
	}
	return parts, lost
}

// size estimates the memory that d takes, in bytes.
func (d *directory) size() int64 { return int64(320 + 40*cap(d.layers) + pageBytes*len(d.pages)) }

func (d *directory) encode() []byte {
	b := make([]byte, 0, 24+12*len(d.layers)+32*len(d.pages))
	for _, x := range []uint64{uint64(d.copyset), uint64(d.lsn), uint64(d.blocks)} {
		b = binary.AppendUvarint(b, x)
	}
	b = append(b, 0)
	if d.inherits {
		b[len(b)-1] = 1
	}
	b = binary.AppendUvarint(b, uint64(len(d.layers)))
	var seq chunk.Seq
	for _, l := range d.layers {
		b = appendSet(appendSet(binary.AppendUvarint(b, uint64(l.seq-seq)), l.parts), l.lost)
		seq = l.seq
	}
	for _, p := range d.pages {
		b = binary.AppendUvarint(appendSet(appendSet(b, p.holds), p.live), uint64(p.length))
		b = binary.LittleEndian.AppendUint32(b, p.sum)
		for _, a := range p.addrs {
			b = binary.AppendUvarint(b, uint64(a))
		}
	}
	return b
}

// decodeLayers decodes a directory up to its pages, whose encoding it returns.
func decodeLayers(b []byte) (d directory, pages []byte) {
	var x [3]uint64
	for i := range x {
		x[i], b = uvarint(b)
	}
	d = directory{copyset: chunk.CopysetID(x[0]), lsn: chunk.LSN(x[1]), blocks: int64(x[2]), inherits: b[0] != 0}
	d.inherited = d.lsn
	n, b := uvarint(b[1:])
	d.layers = make([]layerParts, n)
	var seq, step uint64
	for i := range d.layers {
		l := &d.layers[i]
		step, b = uvarint(b)
		seq += step
		l.seq = chunk.Seq(seq)
		l.parts, b = parseSet(b)
		l.lost, b = parseSet(b)
	}
	return d, b
}

// decodeDirectory decodes a value whose checksum has been verified.
func decodeDirectory(b []byte) directory {
	d, b := decodeLayers(b)
	for len(b) > 0 {
		p := pageUse{page: new(page)}
		var x uint64
		p.holds, b = parseSet(b)
		p.live, b = parseSet(b)
		x, b = uvarint(b)
		p.length, p.sum, b = int(x), binary.LittleEndian.Uint32(b), b[4:]
		p.addrs = make([]blockspace.Addr, blocksFor(p.length))
		for i := range p.addrs {
			x, b = uvarint(b)
			p.addrs[i] = blockspace.Addr(x)
		}
		d.pages = append(d.pages, p)
	}
	return d
}

func blocksFor(length int) int { return (length + chunk.BlockSize - 1) / chunk.BlockSize }

// A version is the complete state of a chunk: its directory, and the records that its pages do not
// have yet.
type version struct {
	ref chunk.Ref
	directory
	edited  uint64   // parts whose current record is in records
	records []record // one per bit of edited
}

// clone returns a copy that later changes of v do not affect.
func (v *version) clone() version {
	c := *v
	c.layers, c.records = slices.Clone(v.layers), slices.Clone(v.records)
	return c
}

// source returns the record of a part, or else the page that holds it.
func (v *version) source(part int) (record, *page) {
	if v.edited>>part&1 != 0 {
		return v.records[rank(v.edited, part)], nil
	}
	for _, p := range v.pages {
		if p.live>>part&1 != 0 {
			return record{}, p.page
		}
	}
	return record{}, nil
}

// put replaces the record of a part, and returns the growth of the edited records in bytes.
func (v *version) put(part int, r record) int {
	i := rank(v.edited, part)
	if v.edited>>part&1 != 0 {
		grown := r.len() - v.records[i].len()
		v.records[i] = r
		return grown
	}
	v.edited |= 1 << part
	v.records = slices.Insert(v.records, i, r)
	return r.len() + recordOverhead
}

// recordOverhead estimates the memory that an edited record takes besides its encoding, in bytes.
const recordOverhead = 96

// keepEdited forgets the other edited records.
func (v *version) keepEdited(parts uint64) {
	kept := make([]record, 0, bits.OnesCount64(parts))
	for part := range Each(v.edited & parts) {
		kept = append(kept, v.records[rank(v.edited, part)])
	}
	v.edited, v.records = parts, kept
}
