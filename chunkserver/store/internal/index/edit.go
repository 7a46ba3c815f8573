package index

import (
	"cmp"
	"errors"
	"math/bits"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
)

// The methods in this file are writers; see [Table].

// A Stamp identifies the operation that changes a layer.
type Stamp struct {
	Copyset chunk.CopysetID
	LSN     chunk.LSN
}

// A cause is the reason for a change.
type cause uint8

const (
	relocating cause = iota // only locations change
	writing
	inheriting
	purging
)

// Edit lets fn change one part of a layer. If fn returns an error, it must have changed nothing.
func (t *Table) Edit(of chunk.Part, by Stamp, fn func(*Entry) error) error {
	return t.edit(of, by, writing, fn)
}

// Inherit is an Edit in which fn may take locations from a volume with a smaller ID.
func (t *Table) Inherit(of chunk.Part, by Stamp, fn func(*Entry) error) error {
	t.freeing.Store(true)
	return t.edit(of, by, inheriting, fn)
}

// Relocate is an Edit in which fn changes only locations. The entry keeps its LSN.
func (t *Table) Relocate(of chunk.Part, fn func(*Entry) error) error {
	return t.edit(of, Stamp{}, relocating, fn)
}

func (t *Table) edit(of chunk.Part, by Stamp, why cause, fn func(*Entry) error) error {
	p, err := t.editable(of.Ref, int(of.Part))
	if err != nil {
		return err
	}
	entries := t.open(&p, of.Seq)
	if err := fn(&entries[0]); err != nil {
		return err
	}
	return t.commit(of.Ref, int(of.Part), p.record, entries, by, why)
}

// Overwritable reports whether a writer may replace the content of a location that an entry has.
func (t *Table) Overwritable(at Location) bool {
	a, stored := at.Addr()
	return stored && !t.linking.Load() && !t.savingLinks.Load() && t.data.Overwritable(a)
}

// Source is like [Table.Entry] for a writer: it marks the entries of a corrupt page as lost.
func (t *Table) Source(of chunk.Part, e *Entry) error {
	p, err := t.editable(of.Ref, int(of.Part))
	p.decode(of.Seq, e)
	return err
}

// editable returns the record of a part. If its page is corrupt or on a bad sector, all entries in
// that page become lost, and the store continues.
func (t *Table) editable(ref chunk.Ref, i int) (part, error) {
	p, err := t.lookup(ref, i, false)
	if err == nil {
		return p, nil
	}
	t.stalls.Add(1)
	if p, err = t.lookup(ref, i, true); !errors.Is(err, errPage) {
		return p, err
	}
	if err := t.lose(ref, i); err != nil {
		return part{}, err
	}
	return t.lookup(ref, i, true)
}

// lose gives up the page that holds a part. The blocks of its entries are never freed.
func (t *Table) lose(ref chunk.Ref, i int) error {
	c, err := t.lock(ref, true)
	if err != nil {
		return err
	}
	defer t.unlock()
	for _, p := range c.pages {
		if lost := p.live &^ c.edited; lost>>i&1 != 0 {
			for j := range c.layers {
				c.layers[j].lost |= c.layers[j].parts & lost
			}
			for j := range Each(lost) {
				t.put(c, j, record{})
			}
			c.hasLost = true
			t.freeing.Store(true)
		}
	}
	return nil
}

// Salvage marks the entries in the corrupt pages of a chunk as lost.
func (t *Table) Salvage(ref chunk.Ref) error {
	for i := range chunk.Parts {
		if _, err := t.editable(ref, i); err != nil {
			return err
		}
	}
	return nil
}

// open decodes the entries of some layers, newest first, for commit.
func (t *Table) open(p *part, seqs ...chunk.Seq) []Entry {
	t.scratch = slices.Grow(t.scratch[:0], len(seqs))[:len(seqs)]
	rest := *p
	for i, seq := range seqs {
		for ahead, e := rest.record, (rawEntry{}); ahead.next(&e) && e.seq > seq; {
			rest.record = ahead
		}
		rest.decode(seq, &t.scratch[i])
	}
	t.before = append(t.before[:0], t.scratch...)
	return t.scratch
}

// commit stores the entries that open returned for record old, and counts their references.
func (t *Table) commit(ref chunk.Ref, i int, old record, entries []Entry, by Stamp, why cause) error {
	c, err := t.lock(ref, true)
	if err != nil {
		return err
	}
	defer t.unlock()
	var blocks, unmoved int64
	var positions uint64 // at which a block has appeared or gone
	changed, released, removals := why != relocating, false, t.references.Removals()
	for n := range entries {
		was, e := &t.before[n], &entries[n]
		blocks += int64(bits.OnesCount64(e.Data) - bits.OnesCount64(was.Data))
		positions |= (was.Data ^ e.Data) | (was.Zero ^ e.Zero)
		buffered := false
		for j := range Each(was.Data | e.Data) {
			had, has := was.Data>>j&1 != 0, e.Data>>j&1 != 0
			if had && has && was.Locations[j] == e.Locations[j] {
				continue
			}
			changed = true
			if had {
				unmoved -= count(was.Locations[j], t.references.Remove)
				released = released || was.Locations[j] < Missing
			}
			if has {
				unmoved += count(e.Locations[j], t.references.Add)
				buffered = buffered || e.Locations[j] >= Buffered
			}
		}
		if buffered {
			t.buffered = append(t.buffered, chunk.Part{Ref: ref, Seq: e.Seq, Part: uint8(i)})
		}
		if why == purging || why != relocating && e.empty() {
			t.removalsAt(ref.Index).Add(1)
		}
		e.LSN, e.Lost = max(e.LSN, by.LSN), e.Lost && e.Data|e.Zero != all
	}
	if !changed {
		return nil
	}
	if released || unmoved < 0 {
		t.dirtyBytes.Add(int64(t.references.Removals()-removals) * 16)
		t.freeing.Store(true)
		c.released = true
	}
	t.unmoved.Add(unmoved)
	if why == inheriting || unmoved < 0 {
		c.linked = true
		t.linking.Store(true)
	}
	now := old.with(entries, &t.arena)
	t.put(c, i, now)
	t.arenaBytes.Store(t.arena.allocated)
	if why == relocating {
		if unmoved < 0 { // layer files scatter a part too
			c.purged |= 1 << i
		}
		return nil
	}
	c.copyset, c.lsn = by.Copyset, max(c.lsn, by.LSN)
	for n := range entries {
		c.setPart(i, &entries[n])
		c.hasLost = c.hasLost || entries[n].Lost
	}
	if len(c.layers) == 0 {
		blocks, c.inherits = -c.blocks, false // includes the blocks of lost entries
	}
	c.blocks += blocks
	t.blocks.Add(blocks)
	if why == purging {
		c.purged |= 1 << i
	} else {
		c.written |= 1 << i
		c.inherits = c.inherits || why == inheriting
	}
	if positions != 0 {
		d := t.counts.of(&c.version)
		cells := len(d.blocks)
		d.count(old, positions, -1)
		d.count(now, positions, 1)
		t.dirtyBytes.Add(int64(len(d.blocks)-cells) * deltaCellBytes)
		t.alter(ref.Volume)
	}
	return nil
}

// count passes a location in the data space to fn. It returns 1 for a location in a layer file.
func count(at Location, fn func(blockspace.Addr)) (unmoved int64) {
	if a, ok := at.Addr(); ok {
		fn(a)
	} else if at.Unmoved() {
		return 1
	}
	return 0
}

// put replaces the record of a part. mu must be held.
func (t *Table) put(c *state, i int, r record) {
	grown := c.put(i, r)
	if c.dirty>>i&1 == 0 {
		grown = r.len() + recordOverhead
	}
	c.dirty |= 1 << i
	t.dirtyBytes.Add(int64(grown))
	t.touch(c)
}

// touch records that c must be saved. mu must be held.
func (t *Table) touch(c *state) {
	if c.changed {
		return
	}
	c.changed = true
	t.dirtyCount.Add(1)
	t.dirtyBytes.Add(c.size())
	of := t.unsaved[c.ref.Volume]
	if of == nil {
		of = make(map[uint32]*state)
		t.unsaved[c.ref.Volume] = of
	}
	of[c.ref.Index] = c
}

// Discard releases a block that was allocated for an entry, but is not needed.
func (t *Table) Discard(a blockspace.Addr) {
	t.references.Add(a)
	t.references.Remove(a)
	t.freeing.Store(true)
}

// Delete removes all layers of a chunk without reading its records. The next checkpoint reads them
// and frees their blocks.
func (t *Table) Delete(ref chunk.Ref, by Stamp) error {
	c, err := t.lock(ref, true)
	if err != nil {
		return err
	}
	defer t.unlock()
	if len(c.layers) == 0 {
		return nil
	}
	t.removalsAt(ref.Index).Add(1)
	t.garbage = append(t.garbage, c)
	t.dirtyBytes.Add(int64(len(c.pages)) * chunk.BlockSize) // bounds the reads of the next checkpoint
	t.blocks.Add(-c.blocks)
	t.freeing.Store(true)
	empty := &state{version: version{ref: ref, directory: directory{copyset: by.Copyset, lsn: max(c.lsn, by.LSN)}}, released: true}
	t.chunks[ref] = empty
	t.touch(empty)
	return nil
}

// Settle replaces all Buffered locations. For each part that has any, in ascending order, it passes
// the entries that may have them to place, newest first.
func (t *Table) Settle(place func(entries []Entry) error) error {
	slices.SortFunc(t.buffered, func(a, b chunk.Part) int {
		if a.Ref != b.Ref {
			return a.Ref.Compare(b.Ref)
		}
		return cmp.Or(cmp.Compare(a.Part, b.Part), cmp.Compare(b.Seq, a.Seq))
	})
	var seqs []chunk.Seq
	for list := slices.Compact(t.buffered); len(list) > 0; {
		ref, i := list[0].Ref, list[0].Part
		for seqs = seqs[:0]; len(list) > 0 && list[0].Ref == ref && list[0].Part == i; list = list[1:] {
			seqs = append(seqs, list[0].Seq)
		}
		p, err := t.editable(ref, int(i))
		if err != nil {
			return err
		}
		entries := t.open(&p, seqs...)
		if err := place(entries); err != nil {
			return err
		}
		if err := t.commit(ref, int(i), p.record, entries, Stamp{}, relocating); err != nil {
			return err
		}
	}
	t.buffered = t.buffered[:0]
	return nil
}
