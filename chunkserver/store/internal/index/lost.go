package index

import (
	"math/bits"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
)

// Any call may find a corrupt page. It lists the chunk as a suspect, and a writer then gives up the
// page. Its entries are lost until a copy from another replica replaces them.

// maxSuspects bounds the queue of suspects. The scrub finds the others.
const maxSuspects = 1024

// Suspects returns the queue of chunks in which a call may have found a corrupt page. Pass each to
// [Table.Salvage].
func (t *Table) Suspects() <-chan chunk.Ref { return t.suspects }

// suspect queues a chunk if err is a [LostError]. It returns err.
func (t *Table) suspect(ref chunk.Ref, err error) error {
	if isLost(err) {
		select {
		case t.suspects <- ref:
		default:
		}
	}
	return err
}

// Lost describes the lost entries of a chunk.
type Lost struct {
	Copyset chunk.CopysetID
	Parts   map[chunk.Seq]uint64 // by layer; empty if none is lost
	Changed chunk.LSN            // of the last change of any entry

	// At has an LSN for each layer in Parts. Its lost entries have all later changes, except purges.
	At map[chunk.Seq]chunk.LSN

	Inherits bool // a flatten may have given the chunk blocks of another volume
}

// Lost returns the lost entries of a chunk.
func (t *Table) Lost(ref chunk.Ref) (Lost, error) {
	v, err := t.stamped(ref)
	if err != nil {
		return Lost{}, err
	}
	lost := Lost{Copyset: v.copyset, Changed: v.lsn, Inherits: v.inherits, Parts: make(map[chunk.Seq]uint64), At: make(map[chunk.Seq]chunk.LSN)}
	for _, l := range v.layers {
		if l.lost != 0 {
			lost.Parts[l.seq], lost.At[l.seq] = l.lost, l.lostAt
		}
	}
	return lost, nil
}

// Salvage gives up the corrupt pages of a chunk. Records that are still cached are saved again, and
// the other entries become lost. It is a writer.
func (t *Table) Salvage(ref chunk.Ref) error {
	for {
		epoch := t.pages.Epoch()
		v, err := t.stamped(ref)
		if err != nil {
			return err
		}
		blocks, corrupt, err := t.inspect(&v)
		if err != nil || len(corrupt) == 0 {
			return err
		}
		if t.pages.Epoch() == epoch { // otherwise the pages may have been reused
			return t.abandon(&v, blocks, corrupt)
		}
	}
}

// inspect reads the pages of v from the disk. It returns the corrupt ones, with their live parts
// that are not edited, and the number of data blocks in all other records.
func (t *Table) inspect(v *version) (blocks int64, corrupt []pageUse, err error) {
	for _, r := range v.records {
		blocks += r.blocks()
	}
	for _, p := range v.pages {
		p.live &^= v.edited
		if p.live == 0 {
			continue
		}
		records, err := t.readPage(v.ref, p.page, p.live, true)
		if isLost(err) {
			corrupt = append(corrupt, p)
			continue
		} else if err != nil {
			return 0, nil, err
		}
		for i := range Each(p.live) {
			blocks += records.record(i).blocks()
		}
	}
	return blocks, corrupt, nil
}

// abandon replaces the records in corrupt pages of v, which has all its stamps. The chunk's other
// records have that many blocks.
func (t *Table) abandon(v *version, blocks int64, corrupt []pageUse) error {
	c, err := t.lock(v.ref, true)
	if err != nil {
		return err
	}
	defer t.unlock()
	c.layers = v.layers
	for _, p := range corrupt {
		for i := range Each(p.live) {
			var r record
			if p.cached.covers(1 << i) {
				r = p.cached.record(i)
			}
			t.put(c, i, r)
			blocks += r.blocks()
		}
		if lost := p.live &^ p.cached.parts; lost != 0 {
			c.markLost(lost)
			c.hasLost = true
			t.leaks.add()
		}
	}
	t.countBlocks(blocks-c.blocks, 0)
	c.blocks = blocks
	t.freeing.Store(true)
	t.Corrupt(v.ref)
	return nil
}

// markLost marks some parts as lost in all layers that have them. d must have all its stamps.
func (d *directory) markLost(parts uint64) {
	for i := range d.layers {
		if l := &d.layers[i]; l.parts&parts != 0 {
			l.lost |= l.parts & parts
			l.lostAt = max(l.lostAt, l.written)
		}
	}
}

// blocks returns the number of data blocks in all entries.
func (r record) blocks() (n int64) {
	for e := (rawEntry{}); r.next(&e); {
		n += int64(bits.OnesCount64(e.data))
	}
	return n
}

// addresses passes the addresses of all data blocks to fn, and returns the number of blocks that are
// in layer files instead.
func (r record) addresses(fn func(blockspace.Addr)) (unmoved int64) {
	for e := (rawEntry{}); r.next(&e); {
		e.each(all, func(_ int, at Location, _ uint32) { unmoved += count(at, fn) })
	}
	return unmoved
}
