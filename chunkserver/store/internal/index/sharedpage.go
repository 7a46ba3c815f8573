package index

import (
	"bytes"
	"encoding/binary"
	"hash/maphash"
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
)

// The flattened clones of one image have equal records, apart from their LSNs. A checkpoint therefore saves the entries
// that a chunk has just inherited with a placeholder for the LSN. If an existing page then has the same record, the
// chunk refers to that page instead of writing its own. Pages are immutable and have reference counts, so a later change
// of either chunk does not affect the other.
//
// The chunk's member has one LSN that stands for all its placeholders (stamps.go).

// inheritedLSN is the placeholder. Version 0.12.0 takes it for a recent change, and compares the part in each resync.
const inheritedLSN chunk.LSN = 1 << 62

// withPlaceholders returns r with inheritedLSN in all entries. It reports false if an entry has changed after
// inherited, which is the LSN for which the placeholder stands.
func (r record) withPlaceholders(inherited chunk.LSN, memory *arena) (record, bool) {
	var placeholder [binary.MaxVarintLen64]byte
	lsn := binary.AppendUvarint(placeholder[:0], uint64(inheritedLSN))

	b := memory.spare(r.len() + 2*len(lsn)) // the record has at most two entries, and each gets a longer LSN
	for e := (rawEntry{}); r.next(&e); {
		if e.seq > chunk.FlattenSeq || e.lsn(inherited) > inherited {
			return record{}, false
		}

		_, entry := uvarint(e.encoded)
		sets, blocks := entry[:len(entry)-len(e.body)], e.blocks()
		b = binary.AppendUvarint(b, uint64(len(sets)+len(lsn)+len(blocks)))
		b = append(append(append(b, sets...), lsn...), blocks...)
	}
	return record{rest: memory.keep(b)}, len(b) > 0
}

// A pageID identifies a page of one block.
type pageID struct {
	holds  uint64
	addr   blockspace.Addr
	length int32
	sum    uint32
}

func (id pageID) page() *page {
	return &page{holds: id.holds, length: int(id.length), sum: id.sum, addrs: []blockspace.Addr{id.addr}}
}

// pageHints finds the pages that inheriting chunks have written, by the hash of their first or last record. A hint may
// be outdated, so its page is verified before each checkpoint that uses it. Hints are not saved: the first clone that
// is flattened after a restart writes the pages again.
type pageHints map[uint64]pageID

// maxHints bounds the hints. They then take about 20 MiB, and cover 400 GiB of images.
const maxHints = 1 << 18

var hintSeed = maphash.MakeSeed()

func hintKey(part int, r record) uint64 { return maphash.Bytes(hintSeed, r.rest) + uint64(part) }

// add adds a hint. If there are too many, it forgets a random one.
func (h pageHints) add(key uint64, id pageID) {
	if len(h) >= maxHints {
		for other := range h {
			delete(h, other)
			break
		}
	}
	h[key] = id
}

// A pageSharer finds the pages that the chunks of one checkpoint can share.
type pageSharer struct {
	table    *Table
	counts   *blockspace.Counter
	verified map[pageID]recordSet // the pages that this checkpoint has written or read
	memory   arena
}

func (t *Table) newPageSharer() *pageSharer {
	return &pageSharer{table: t, counts: t.pages.Counter(), verified: make(map[pageID]recordSet)}
}

// isShared reports whether several chunks referred to p at the last checkpoint.
func (s *pageSharer) isShared(p *page) bool { return s.counts.Count(p.addrs[0]) > 1 }

// offer lets other chunks share a page that this checkpoint writes.
func (s *pageSharer) offer(p *page, records recordSet) {
	if len(p.addrs) > 1 {
		return
	}

	id := pageID{p.holds, p.addrs[0], int32(p.length), p.sum}
	s.verified[id] = records
	for _, part := range [...]int{bits.TrailingZeros64(p.holds), bits.Len64(p.holds) - 1} {
		s.table.hints.add(hintKey(part, records.record(part)), id)
	}
}

// share gives placeholders to the records that c has inherited. It returns the existing pages that have some of those
// records, and removes them from records.
func (s *pageSharer) share(c *captured, records *[chunk.Parts]record) (shared []pageUse) {
	var wanted uint64
	for i := range Each(c.inheritedParts) {
		if r, ok := records[i].withPlaceholders(c.inherited, &s.memory); ok {
			records[i], wanted = r, wanted|1<<i
		}
	}

	for i := range Each(wanted) {
		if wanted>>i&1 == 0 { // a page that was found for an earlier part has this record too
			continue
		}
		id, existing := s.find(hintKey(i, records[i]))

		var equal uint64
		for j := range Each(wanted & existing.parts) {
			if bytes.Equal(existing.record(j).rest, records[j].rest) {
				records[j], equal = record{}, equal|1<<j
			}
		}
		if equal != 0 {
			shared, wanted = append(shared, pageUse{id.page(), equal}), wanted&^equal
		}
	}
	return shared
}

// find returns the page of a hint with its records. There are none unless the page is intact and in use.
func (s *pageSharer) find(key uint64) (pageID, recordSet) {
	id, hinted := s.table.hints[key]
	if !hinted {
		return id, recordSet{}
	}
	if records, known := s.verified[id]; known {
		return id, records
	}

	var records recordSet
	if inUse := s.counts.Count(id.addr) > 0; inUse {
		records, _ = s.table.readPage(chunk.Ref{}, id.page(), id.holds, true) // after an error, the chunk writes its own page
	}
	s.verified[id] = records
	return id, records
}
