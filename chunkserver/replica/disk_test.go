package replica

import (
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A disk is what a chunkserver has durably, and shows to readers.
type disk struct {
	promised chunk.Epoch

	// entries is the history; LSN 1 comes first. Those up to joined are
	// blank: it was put on a stream there, and has their effects only.
	entries []chunk.Entry
	joined  chunk.LSN
	commit  chunk.LSN
	tokens  map[chunk.VolumeID]chunk.Token

	content  contents
	whole    bool        // the content is what the history says
	trusted  chunk.LSN   // if it isn't: what neither side changed since is
	presumed chunk.LSN   // see ancestry.Trust
	inSyncIn chunk.Epoch // the last epoch in which it was in sync
	undone   bool        // a restore may have lost entries that it has committed

	copies [simParts]int // that came since it was put on the stream

	checkpoint *disk // see loseJournal
	lost       bool  // it has lost its journal, and has not pulled everything since
}

func newDisk() disk { return disk{tokens: make(map[chunk.VolumeID]chunk.Token)} }

func (d *disk) clone() *disk {
	c := *d
	c.entries, c.tokens = slices.Clone(d.entries), maps.Clone(d.tokens)
	return &c
}

// contents is what all blocks have.
type contents [simVolumes * simChunks * chunkBlocks]content

const (
	simVolumes  = 2
	simChunks   = 2             // of a volume
	chunkBlocks = simBlocks + 1 // that operations reach
	partBlocks  = 2             // that are compared and copied together
	simParts    = simVolumes * simChunks * chunkBlocks / partBlocks
)

// at returns what a block has.
func (all *contents) at(b block) *content { return &all[b.number()] }

// number numbers the blocks. Scripts name others, too.
func (b block) number() int {
	chunkNo := int(b.ref.Volume-1)%simVolumes*simChunks + int(b.ref.Index)%simChunks
	return chunkNo*chunkBlocks + b.index%chunkBlocks
}

// partOf returns the part that a block is in. Its first block is partBlocks
// times that.
func partOf(b block) int { return b.number() / partBlocks }

// blockOf is the inverse of number.
func blockOf(number int) block {
	chunkNo := number / chunkBlocks
	ref := chunk.Ref{Volume: chunk.VolumeID(chunkNo/simChunks + 1), Index: uint32(chunkNo % simChunks)}
	return block{ref, number % chunkBlocks}
}

// content is what a block has: who wrote it, and a second version that
// depends on the first, as layers made by flattening depend on others.
type content struct {
	shown, base *chunk.Entry
	changed     chunk.LSN

	overwrittenBy *chunk.Entry // a write of a lost journal, whose data does not match the checksum of shown
}

// equal reports whether two blocks have the same.
func (c *content) equal(o *content) bool {
	return sameOrNone(c.shown, o.shown) && sameOrNone(c.base, o.base)
}

func sameOrNone(a, b *chunk.Entry) bool { return a == b || a != nil && b != nil && same(a, b) }

// execute applies an operation to whatever there is.
func (all *contents) execute(e *chunk.Entry) {
	for _, b := range touched(&e.Op) {
		c := all.at(b)
		switch e.Op.Kind {
		case chunk.OpWrite, chunk.OpZero:
			c.shown, c.overwrittenBy = e, nil
		case chunk.OpFlatten:
			if c.base == nil {
				c.base = c.shown
			}
		case chunk.OpPurge:
			// As in a store, it depends on what lies in another part.
			if over := all.at(block{b.ref, (b.index + partBlocks) % chunkBlocks}).shown; over != nil && c.base != nil && over.LSN > c.base.LSN {
				c.base = nil
			}
		}
		c.changed = e.LSN
	}
}

// touched lists the blocks that an operation may change: a purge is for the
// whole chunk.
func touched(op *chunk.Op) []block {
	whole := *op
	if op.Kind == chunk.OpPurge {
		whole.Off, whole.Len = 0, chunkBlocks*chunk.BlockSize
	}
	return blocksOf(&whole)
}

// apply makes what was pending durable.
func (d *disk) apply(p pending) {
	switch {
	case p.drop:
		d.drop()
	case p.trust != 0:
		d.whole, d.inSyncIn, d.undone, d.presumed = true, p.trust, false, 0
	case p.copied != nil:
		d.copy(p.copied)
	default:
		d.entries = append(d.entries, *p.entry)
		d.commit = max(d.commit, p.entry.Commit)
		d.take(p.entry)
		d.content.execute(p.entry)
	}
}

func (d *disk) take(e *chunk.Entry) { d.tokens = TakeToken(d.tokens, &e.Op) }

// copy makes a part what a Copy says: what was not sent is here already.
func (d *disk) copy(c *copied) {
	for i := range c.blocks {
		b := &d.content[c.part*partBlocks+i]
		if c.sent[i] {
			b.shown, b.base, b.overwrittenBy = c.blocks[i].shown, c.blocks[i].base, nil
		}
		b.changed = chunk.LSN(len(d.entries)) + 1
	}
	d.copies[c.part]++
}

// reset has the history go on elsewhere.
func (d *disk) reset(h *History) {
	if d.whole && !d.lost {
		d.whole, d.trusted = false, d.commit
	}
	d.whole = false
	if d.undone {
		d.trusted, d.undone = 0, false
	}
	own := ancestry.History{End: chunk.Position{Epoch: d.state().LastEpoch, LSN: chunk.LSN(len(d.entries))}, Tokens: d.tokens}
	trust := d.trust().After(own, ancestry.History{End: chunk.Position{Epoch: h.LastEpoch, LSN: h.LSN}, Tokens: h.Tokens})
	d.trusted, d.presumed = trust.Proven, trust.Presumed
	d.entries = make([]chunk.Entry, h.LSN)
	for i := range d.entries {
		d.entries[i].LSN = chunk.LSN(i + 1)
	}
	if h.LSN > 0 {
		d.entries[h.LSN-1].Epoch = h.LastEpoch
	}
	d.joined, d.commit = h.LSN, h.LSN
	d.tokens = make(map[chunk.VolumeID]chunk.Token)
	maps.Copy(d.tokens, h.Tokens)
	d.copies = [simParts]int{}
}

func (d *disk) trust() ancestry.Trust { return ancestry.Trust{Proven: d.trusted, Presumed: d.presumed} }

// restored applies the store's rules for what it still trusts after a metadata restore.
func (d *disk) restored() {
	d.trusted, d.presumed, d.undone = 0, 0, d.state().LastEpoch < d.inSyncIn
}

// drop forgets the copyset, but not what was promised.
func (d *disk) drop() {
	promised, checkpoint := d.promised, d.checkpoint
	*d = newDisk()
	d.promised, d.checkpoint = promised, checkpoint
}

// forget takes a disk back to when it had n entries, of those that it has.
func (d *disk) forget(n int) {
	d.entries = slices.Clone(d.entries[:n])
	d.commit = min(d.commit, chunk.LSN(n))
	d.promised, d.checkpoint = 0, nil
	if n > 0 {
		d.promised = d.entries[n-1].Epoch
	}
	d.tokens, d.content = make(map[chunk.VolumeID]chunk.Token), contents{}
	for i := range d.entries {
		d.take(&d.entries[i])
		d.content.execute(&d.entries[i])
	}
}

func (d *disk) state() chunk.CopysetState {
	s := chunk.CopysetState{Promised: d.promised, Last: chunk.LSN(len(d.entries)), Commit: d.commit, Tokens: maps.Clone(d.tokens)}
	s.Tail = slices.Clone(d.entries[d.commit:])
	if n := len(d.entries); n > 0 {
		s.LastEpoch = d.entries[n-1].Epoch
	}
	return s
}

// pending is something that was handed to the journal and is not durable: an
// entry, a copy, or word that the content is to be trusted.
type pending struct {
	entry  *chunk.Entry
	copied *copied
	trust  chunk.Epoch
	drop   bool
}

// copied is what a Copy says, in the simulator.
type copied struct {
	part   int
	blocks [partBlocks]content
	sent   [partBlocks]bool
}

// outline is what a member has in a part.
func (d *disk) outline(part int) (blocks [partBlocks]content) {
	copy(blocks[:], d.content[part*partBlocks:])
	return blocks
}

// differ returns what a member that has theirs in a part must be sent, and
// whether that is anything.
func (d *disk) differ(part int, theirs *[partBlocks]content) (c copied, differs bool) {
	c.part, c.blocks = part, d.outline(part)
	for i := range c.blocks {
		c.sent[i] = !c.blocks[i].equal(&theirs[i]) || theirs[i].overwrittenBy != nil
		differs = differs || c.sent[i]
	}
	return c, differs
}
