package index

import (
	"cmp"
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
	return t.edit(of, by, writing, 0, fn)
}

// Inherit is an Edit in which fn takes the locations of some blocks from volumes with smaller IDs.
func (t *Table) Inherit(of chunk.Part, by Stamp, blocks uint64, fn func(*Entry) error) error {
	t.freeing.Store(true)
	return t.edit(of, by, inheriting, blocks, fn)
}

// Relocate is an Edit in which fn changes only locations. The entry keeps its LSN.
func (t *Table) Relocate(of chunk.Part, fn func(*Entry) error) error {
	return t.edit(of, Stamp{}, relocating, 0, fn)
}

func (t *Table) edit(of chunk.Part, by Stamp, why cause, shared uint64, fn func(*Entry) error) error {
	p, err := t.editable(of.Ref, int(of.Part))
	if err != nil {
		return err
	}
	entries := t.open(&p, of.Seq)
	had := entries[0].Data
	if err := fn(&entries[0]); err != nil {
		return err
	}
	inherited := bits.OnesCount64(shared & entries[0].Data &^ had)
	return t.commit(of.Ref, int(of.Part), p.record, entries, by, why, int64(inherited))
}

// Overwritable reports whether a writer may replace the content of a location that an entry has.
func (t *Table) Overwritable(at Location) bool {
	a, stored := at.Addr()
	return stored && t.links.allCounted() && t.data.Overwritable(a)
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
	p, err = t.lookup(ref, i, true)
	if !isLost(err) {
		return p, err
	}
	if err := t.Salvage(ref); err != nil {
		return part{}, err
	}
	return t.lookup(ref, i, true)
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

// commit stores the entries that open returned for record old. The first has inherited so many new blocks.
func (t *Table) commit(ref chunk.Ref, i int, old record, entries []Entry, by Stamp, why cause, inherited int64) error {
	c, err := t.lock(ref, true)
	if err != nil {
		return err
	}
	defer t.unlock()
	e := t.countReferences(entries)
	t.listBuffered(ref, i, entries)
	if why == relocating && !e.moved {
		return nil
	}
	t.stampEntries(ref, entries, by, why)
	t.markSharing(c, e, why)
	now := old.with(entries, &t.arena)
	t.put(c, i, now)
	t.arenaBytes.Store(t.arena.allocated)
	c.markForCompaction(i, e, why)
	if why != relocating {
		t.countBlocks(c.updateDirectory(i, entries, e.blocks, by, why), inherited)
		t.countLifetimes(c, old, now, e.positions)
	}
	if inherited > 0 && entries[0].Seq <= chunk.FlattenSeq {
		t.counts.of(&c.version).inherited[entries[0].Seq] += uint64(inherited)
	}
	return nil
}

// An effect summarizes the difference between the entries of a commit and their earlier state.
type effect struct {
	blocks    int64  // change in the number of blocks with data
	unmoved   int64  // the same for those in layer files
	positions uint64 // at which a block has appeared or gone
	moved     bool   // some location is new or gone
	released  bool   // an address has lost a reference
}

// countReferences records the references that entries add and remove.
func (t *Table) countReferences(entries []Entry) (e effect) {
	removals := t.references.Removals()
	for n := range entries {
		was, now := &t.before[n], &entries[n]
		e.blocks += int64(bits.OnesCount64(now.Data) - bits.OnesCount64(was.Data))
		e.positions |= (was.Data ^ now.Data) | (was.Zero ^ now.Zero)
		for j := range Each(was.Data | now.Data) {
			had, has := was.Data>>j&1 != 0, now.Data>>j&1 != 0
			if had && has && was.Locations[j] == now.Locations[j] {
				continue
			}
			e.moved = true
			if had {
				e.unmoved -= count(was.Locations[j], t.references.Remove)
				e.released = e.released || was.Locations[j] < Missing
			}
			if has {
				e.unmoved += count(now.Locations[j], t.references.Add)
			}
		}
	}
	t.dirtyBytes.Add(int64(t.references.Removals()-removals) * removalBytes)
	t.unmoved.Add(e.unmoved)
	return e
}

// removalBytes is the memory that blockspace.Changes takes for one removal.
const removalBytes = 16

// listBuffered lists the entries that have gained a Buffered location, for Settle.
func (t *Table) listBuffered(ref chunk.Ref, i int, entries []Entry) {
	for n := range entries {
		was, now := &t.before[n], &entries[n]
		for j := range Each(now.Data) {
			if at := now.Locations[j]; at >= Buffered && (was.Data>>j&1 == 0 || was.Locations[j] != at) {
				t.buffered = append(t.buffered, chunk.Part{Ref: ref, Seq: now.Seq, Part: uint8(i)})
				break
			}
		}
	}
}

// stampEntries sets the LSN of entries, and announces removals to concurrent lookups. An entry with
// all its blocks is no longer lost.
func (t *Table) stampEntries(ref chunk.Ref, entries []Entry, by Stamp, why cause) {
	for n := range entries {
		e := &entries[n]
		if why == purging || why != relocating && e.empty() {
			t.removalsAt(ref.Index).Add(1)
		}
		e.LSN = max(e.LSN, by.LSN)
		e.Lost = e.Lost && e.Data|e.Zero != all
	}
}

// markSharing records that c may have begun or ceased to share blocks. Blocks that leave a layer
// file may have been shared through hard links.
func (t *Table) markSharing(c *state, e effect, why cause) {
	if e.released || e.unmoved < 0 {
		c.released = true
		t.freeing.Store(true)
	}
	if why == inheriting || e.unmoved < 0 {
		c.linked, c.lastLink = true, t.links.add()
	}
}

// markForCompaction makes the next checkpoint examine part i.
func (c *state) markForCompaction(i int, e effect, why cause) {
	switch {
	case why == purging, why == relocating && e.unmoved < 0: // layer files scatter a part too
		c.purged |= 1 << i
	case why != relocating:
		c.written |= 1 << i
	}
}

// updateDirectory records the entries of part i in the directory of c, which gains blocks. It returns the change of
// c.blocks.
func (c *state) updateDirectory(i int, entries []Entry, blocks int64, by Stamp, why cause) int64 {
	c.copyset, c.lsn = by.Copyset, max(c.lsn, by.LSN)
	for n := range entries {
		c.setPart(i, &entries[n])
		c.stamp(&entries[n], by, why)
		c.hasLost = c.hasLost || entries[n].Lost
	}
	if len(c.layers) == 0 {
		blocks, c.inherits = -c.blocks, false // 0.3.0 also counted the blocks of lost entries
	}
	if why == inheriting {
		c.inherits, c.inherited = true, max(c.inherited, by.LSN)
		c.inheritedParts |= 1 << i
	}
	c.blocks += blocks
	return blocks
}

// countLifetimes updates the space counts of c for a record that has changed at some positions.
func (t *Table) countLifetimes(c *state, old, now record, positions uint64) {
	if positions == 0 {
		return
	}
	d := t.counts.of(&c.version)
	cells := len(d.blocks)
	d.count(old, positions, -1)
	d.count(now, positions, 1)
	t.dirtyBytes.Add(int64(len(d.blocks)-cells) * deltaCellBytes)
	t.alter(c.ref.Volume)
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
	t.countBlocks(-c.blocks, 0)
	t.freeing.Store(true)
	lsn := max(c.lsn, by.LSN)
	empty := &state{version: version{ref: ref, directory: directory{copyset: by.Copyset, lsn: lsn, pruned: lsn}}, released: true}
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
		if err := t.commit(ref, int(i), p.record, entries, Stamp{}, relocating, 0); err != nil {
			return err
		}
	}
	t.buffered = t.buffered[:0]
	t.settles.Add(1)
	return nil
}
