package index

import (
	"math/bits"

	"go.etcd.io/bbolt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/kv"
	"github.com/localsnap/localsnap/chunkserver/store/slots"
)

// Rewriting a part takes up to 256 KiB, so it must save enough reads to be worth that.
const (
	// maxReads is the number of reads beyond which a part is compacted while it is being written.
	// It bounds the write amplification of compaction to about 2.
	maxReads = chunk.PartBlocks / 2
	// settledReads replaces maxReads when a purge has freed the last old version in a part.
	settledReads = 2
)

// A List is a saved list of candidates for compaction.
type List int

const (
	// Slow lists the parts that take too many reads, and the scattered parts whose last old version
	// a purge has freed.
	Slow List = iota
	// Loose lists all parts that take more reads than they need. They are worth compacting only to
	// get rid of holes.
	Loose
)

// listBuckets map a chunk to the u64 bitmap of its parts in each list.
var listBuckets = [...]kv.Bucket{Slow: "slow", Loose: "loose"}

// Reads returns the number of disk reads that the given blocks of a part take. One read covers all
// blocks that are at their own position in the same slot, if they are the majority.
func Reads(blocks uint64, at *[chunk.PartBlocks]Location) (reads int) {
	if main := MainRun(blocks, at); main != 0 {
		blocks, reads = blocks&^main, 1
	}
	for i := range Each(blocks) {
		if i == 0 || blocks>>(i-1)&1 == 0 || at[i-1]+1 != at[i] {
			reads++
		}
	}
	return reads
}

// MainRun returns the blocks whose locations are spaced like their positions in the part, if they
// are more than half of the given ones.
func MainRun(blocks uint64, at *[chunk.PartBlocks]Location) (main uint64) {
	var base Location
	votes := 0
	for i := range Each(blocks) { // Boyer-Moore majority vote
		if votes == 0 {
			base = at[i] - Location(i)
		}
		if at[i]-Location(i) == base {
			votes++
		} else {
			votes--
		}
	}
	for i := range Each(blocks) {
		if at[i]-Location(i) == base {
			main |= 1 << i
		}
	}
	if 2*bits.OnesCount64(main) <= bits.OnesCount64(blocks) {
		return 0
	}
	return main
}

// Home returns the slot that has more than half of the given blocks at their own positions, and those
// blocks. atHome is 0 if there is no such slot.
func Home(blocks uint64, at *[chunk.PartBlocks]Location) (slot slots.ID, atHome uint64) {
	main := MainRun(blocks, at)
	if main == 0 {
		return 0, 0
	}
	first := bits.TrailingZeros64(main)
	a, stored := at[first].Addr()
	if !stored || int(a%chunk.PartBlocks) != first {
		return 0, 0
	}
	return a.Slot(), main
}

// findScattered returns the changed parts that belong in each list. The index does not know the
// views, so the newest blocks stand in for the head.
func (c *captured) findScattered() (lists [len(listBuckets)]uint64) {
	var at [chunk.PartBlocks]Location
	for i := range Each((c.written | c.purged) & c.edited) {
		var data, has, hidden uint64
		for r, e := c.records[rank(c.edited, i)], (rawEntry{}); r.next(&e); has |= e.has() {
			e.each(^has, func(j int, l Location, _ uint32) { at[j] = l })
			data, hidden = data|e.data&^has, hidden|e.data&has
		}
		settled := c.purged>>i&1 != 0 && hidden == 0
		reads := Reads(data, &at) - gaps(data)
		if reads > maxReads || settled && reads > 1 {
			lists[Slow] |= 1 << i
		} else if reads > 1 {
			lists[Loose] |= 1 << i
		}
	}
	return lists
}

// gaps counts the gaps between blocks, each of which may take a read that no compaction can save.
func gaps(blocks uint64) int { return max(bits.OnesCount64(blocks&^(blocks<<1))-1, 0) }

// WorthRewriting reports whether a part in the list has such scattered newest blocks that all of it
// should move. settled means that the part has no old versions.
func (l List) WorthRewriting(blocks uint64, at *[chunk.PartBlocks]Location, settled bool) bool {
	switch reads := Reads(blocks, at) - gaps(blocks); {
	case l == Loose:
		return reads > 1
	case settled:
		return reads > settledReads
	default:
		return reads > maxReads
	}
}

// A Candidate lists the parts of a chunk that should be compacted.
type Candidate struct {
	Ref   chunk.Ref
	Parts uint64
}

// Candidates returns up to limit candidates of a list that follow after.
func (t *Table) Candidates(list List, after chunk.Ref, limit int) (found []Candidate, err error) {
	err = t.db.View(func(tx *bbolt.Tx) error {
		for key, value := range listBuckets[list].All(tx, nil, chunkKey(after)) {
			if ref := parseChunkKey(key); ref != after {
				found = append(found, Candidate{ref, le.Uint64(value)})
			}
			if len(found) >= limit {
				break
			}
		}
		return nil
	})
	return found, err
}

// Dismiss removes candidates in a transaction, except for parts that were added since they were
// listed.
func Dismiss(tx *bbolt.Tx, list List, done []Candidate) error {
	var b batch
	for _, c := range done {
		value := listBuckets[list].Get(tx, chunkKey(c.Ref))
		if value != nil && le.Uint64(value)&^c.Parts != 0 {
			b.set(listBuckets[list], chunkKey(c.Ref), le.AppendUint64(nil, le.Uint64(value)&^c.Parts))
		} else {
			b.set(listBuckets[list], chunkKey(c.Ref), nil)
		}
	}
	return b.apply(tx)
}
