package fleet_test

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/ancestry"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/replica"
	"github.com/localsnap/localsnap/chunkserver/resync"
)

// A block is what was written there last, by number, and whether that takes room. The zero block
// is none.
type block struct {
	id      uint64
	data    bool
	damaged bool // what is there does not match its checksum
}

// blocks is how many a chunk has, each in a part of its own.
const blocks = 4

// A layer is what was written to a chunk at one sequence number.
type layer struct {
	chunk.LayerID
	blocks  [blocks]block
	changed [blocks]chunk.LSN // by which operation, or as of when it was copied
}

// A disk is what a directory has of a copyset: what package store keeps.
type disk struct {
	promised  chunk.Epoch
	last      chunk.LSN
	lastEpoch chunk.Epoch
	commit    chunk.LSN
	tail      []chunk.Entry // above commit
	tokens    map[chunk.VolumeID]chunk.Token
	layers    []layer // in order
	data      int     // blocks that take room; a shared one counts once

	whole   chunk.Epoch    // in which it was in sync last, if the layers are what the history says; else 0
	trusted ancestry.Trust // if they aren't: up to where they were

	touched map[chunk.Ref]chunk.LSN // the last change of each chunk, including its deletion
	horizon chunk.LSN               // touched lacks the deletions up to here, which have preceded its last resync
}

func (d *disk) clone() *disk {
	c := *d
	c.tail, c.tokens, c.layers = slices.Clone(d.tail), maps.Clone(d.tokens), slices.Clone(d.layers)
	c.touched = maps.Clone(d.touched)
	return &c
}

// exists reports whether the store has a record of the copyset.
func (d *disk) exists() bool { return d.promised > 0 || len(d.tokens) > 0 }

func (d *disk) state(id chunk.CopysetID) chunk.CopysetState {
	return chunk.CopysetState{
		Copyset: id, Promised: d.promised, LastEpoch: d.lastEpoch, Last: d.last, Commit: d.commit, Tail: slices.Clone(d.tail), Tokens: maps.Clone(d.tokens),
	}
}

func (d *disk) execute(e *chunk.Entry) {
	d.last, d.lastEpoch = e.LSN, e.Epoch
	d.tail = append(d.tail, *e)
	d.tokens = replica.TakeToken(d.tokens, &e.Op)
	switch e.Op.Kind {
	case chunk.OpWrite, chunk.OpZero:
		d.put(chunk.LayerID{Ref: e.Op.Ref, Seq: e.Op.Token.Seq}, int(e.Op.Off/chunk.PartSize), blockOf(&e.Op), e.LSN)
	case chunk.OpPurge:
		d.purge(&e.Op, e.LSN)
	case chunk.OpFlatten:
		d.flatten(&e.Op, e.LSN)
	}
	d.committed(e.Commit)
}

func (d *disk) committed(lsn chunk.LSN) {
	if lsn = min(lsn, d.last); lsn > d.commit {
		d.tail = d.tail[:copy(d.tail, d.tail[len(d.tail)-int(d.last-lsn):])]
		d.commit = lsn
	}
}

// find returns where a layer is, or would be.
func (d *disk) find(id chunk.LayerID) (i int, found bool) {
	for i < len(d.layers) && (d.layers[i].Ref.Compare(id.Ref) < 0 || d.layers[i].Ref == id.Ref && d.layers[i].Seq < id.Seq) {
		i++
	}
	return i, i < len(d.layers) && d.layers[i].LayerID == id
}

// at returns what a layer has in a block.
func (d *disk) at(id chunk.LayerID, i int) block {
	if at, found := d.find(id); found {
		return d.layers[at].blocks[i]
	}
	return block{}
}

// freedSince reports whether a block is absent, or was zeroed after lsn.
func (d *disk) freedSince(id chunk.LayerID, i int, lsn chunk.LSN) bool {
	at, found := d.find(id)
	return !found || d.layers[at].blocks[i] == block{} || !d.layers[at].blocks[i].data && d.layers[at].changed[i] > lsn
}

// put makes a block of a layer something else, or nothing.
func (d *disk) put(id chunk.LayerID, i int, b block, by chunk.LSN) {
	at, found := d.find(id)
	if !found {
		if b == (block{}) {
			return
		}
		d.layers = slices.Insert(d.layers, at, layer{LayerID: id})
	}
	if d.touched == nil {
		d.touched = make(map[chunk.Ref]chunk.LSN)
	}
	d.touched[id.Ref] = max(d.touched[id.Ref], by)

	l := &d.layers[at]
	old := l.blocks[i]
	l.blocks[i] = block{}
	d.data += count(d.takesRoom(id.Ref.Index, i, b)) - count(d.takesRoom(id.Ref.Index, i, old))
	l.blocks[i], l.changed[i] = b, by
	if l.blocks == ([blocks]block{}) {
		d.layers = slices.Delete(d.layers, at, at+1)
	}
}

// holder returns the first layer that has the data of a block at position i of a chunk, or nil.
func (d *disk) holder(index uint32, i int, b block) *layer {
	for at := range d.layers {
		if l := &d.layers[at]; l.Ref.Index == index && l.blocks[i].data && l.blocks[i].id == b.id {
			return l
		}
	}
	return nil
}

// takesRoom reports whether a block has data that no layer has yet.
func (d *disk) takesRoom(index uint32, i int, b block) bool {
	return b.data && d.holder(index, i, b) == nil
}

func count(so bool) int {
	if so {
		return 1
	}
	return 0
}

// top returns the layer from which a view has a block, without its parents; nil if there is none.
func (d *disk) top(view *chunk.View, index uint32, i int) (top *layer) {
	ref := chunk.Ref{Volume: view.Volume(), Index: index}
	for at := range d.layers {
		if l := &d.layers[at]; l.Ref == ref && l.blocks[i] != (block{}) && view.Lineage().Sees(l.Seq) {
			top = l
		}
	}
	return top
}

// source returns the layer from which a view has a block, or nil.
func (d *disk) source(view *chunk.View, index uint32, i int) *layer {
	for ; view != nil; view = view.Parent() {
		if l := d.top(view, index, i); l != nil {
			return l
		}
	}
	return nil
}

// read returns what a view shows of a block.
func (d *disk) read(view *chunk.View, index uint32, i int) block {
	if l := d.source(view, index, i); l != nil {
		return l.blocks[i]
	}
	return block{}
}

// purge frees what none of an operation's views reaches.
func (d *disk) purge(op *chunk.Op, by chunk.LSN) {
	for i := range blocks {
		for at := len(d.layers) - 1; at >= 0; at-- {
			l := &d.layers[at]
			if l.Ref == op.Ref && l.Seq <= op.UpTo && !slices.ContainsFunc(op.Views, func(v *chunk.View) bool { return d.top(v, op.Ref.Index, i) == l }) {
				d.put(l.LayerID, i, block{}, by)
			}
		}
	}
}

// flatten gives a clone what any of its views reads from its parent. It shares the parent's blocks,
// which take room for as long as either has them.
func (d *disk) flatten(op *chunk.Op, by chunk.LSN) {
	for i := range blocks {
		for _, view := range op.Views {
			if d.top(view, op.Ref.Index, i) == nil {
				d.put(chunk.LayerID{Ref: op.Ref}, i, d.read(view.Parent(), op.Ref.Index, i), by)
			}
		}
	}
}

// trust is how far the content is what the history says, or was when that was left.
func (d *disk) trust() ancestry.Trust {
	switch gap := chunk.GapOf(d.tokens); {
	case gap&chunk.GapInContent != 0:
		return ancestry.Trust{}
	case d.lastEpoch < d.whole && d.promised.RestoredSince(d.whole): // the restore may have undone its last entries
		return ancestry.Trust{}
	case d.whole != 0 && gap == 0:
		return ancestry.Trust{Proven: d.commit}
	}
	return d.trusted
}

// trustedTo is the LSN after which a resync reads the changed parts.
func (d *disk) trustedTo() chunk.LSN { return d.trust().Baseline() }

// adopt abandons the history for the primary's.
func (d *disk) adopt(h *replica.History) {
	own := ancestry.History{End: chunk.Position{Epoch: d.lastEpoch, LSN: d.last}, Tokens: d.tokens}
	d.trusted = d.trust().After(own, ancestry.History{End: chunk.Position{Epoch: h.LastEpoch, LSN: h.LSN}, Tokens: h.Tokens})
	d.whole = 0
	d.last, d.lastEpoch, d.commit, d.tail = h.LSN, h.LastEpoch, h.LSN, nil
	d.tokens = make(map[chunk.VolumeID]chunk.Token)
	maps.Copy(d.tokens, h.Tokens)
}

// answer executes a task that queries a replica.
func (d *disk) answer(task resync.Task) resync.Answer {
	answer := resync.Answer{Task: task}
	switch t := task.(type) {
	case resync.Changes:
		answer.Changed, answer.Err = d.changes(t)
	case resync.Survey:
		answer.Chunks = d.survey(t)
	case resync.Inspect:
		answer.Chunks = d.inspect(t)
	}
	return answer
}

// changes lists the chunks that were changed or deleted.
func (d *disk) changes(what resync.Changes) (refs []chunk.Ref, err error) {
	if what.Trusted == 0 || what.Trusted < d.horizon {
		return nil, resync.ErrUntracked
	}

	for ref, lsn := range d.touched {
		if ref.Compare(what.After) > 0 && lsn > what.Trusted {
			refs = append(refs, ref)
		}
	}
	slices.SortFunc(refs, chunk.Ref.Compare)
	return refs, nil
}

// inspect surveys the given chunks, also those that are absent.
func (d *disk) inspect(what resync.Inspect) (chunks []chunk.Survey) {
	all := d.survey(resync.Survey{Trusted: what.Trusted})
	for _, ref := range what.Refs {
		found := chunk.Survey{Ref: ref}
		if i := slices.IndexFunc(all, func(c chunk.Survey) bool { return c.Ref == ref }); i >= 0 {
			found = all[i]
		}
		chunks = append(chunks, found)
	}
	return chunks
}

// survey tells which blocks there are.
func (d *disk) survey(what resync.Survey) (chunks []chunk.Survey) {
	for _, l := range d.layers {
		if l.Ref.Compare(what.After) <= 0 {
			continue
		}
		found := chunk.LayerSurvey{Seq: l.Seq}
		for i, b := range l.blocks {
			if b == (block{}) {
				continue
			}
			found.Parts |= 1 << i
			binary.LittleEndian.PutUint32(found.Digest[4*i:], uint32(b.id))
			if l.changed[i] > what.Trusted {
				found.Fresh |= 1 << i
				found.Sizes = append(found.Sizes, byte(chunk.PartBlocks*count(b.data)))
				inherited := b.data && d.holder(l.Ref.Index, i, b).LayerID != l.LayerID
				found.Shared = append(found.Shared, byte(chunk.PartBlocks*count(inherited)))
			}
		}
		if !slices.Contains(found.Shared, chunk.PartBlocks) {
			found.Shared = nil
		}
		if n := len(chunks); n == 0 || chunks[n-1].Ref != l.Ref {
			chunks = append(chunks, chunk.Survey{Ref: l.Ref})
		}
		c := &chunks[len(chunks)-1]
		c.Layers = append(c.Layers, found)
	}
	return chunks
}

// unsurveyed counts the blocks that a resync would free, but cannot plan to. They hold writes that the primary
// never got, and its survey has no sizes of the parts that it has not changed.
func (d *disk) unsurveyed(primary *disk) (n int) {
	for _, l := range d.layers {
		at, found := primary.find(l.LayerID)
		if !found {
			continue
		}
		theirs := primary.layers[at]
		for i, b := range l.blocks {
			trimmed := theirs.blocks[i] != block{} && !theirs.blocks[i].data
			n += count(b.data && trimmed && theirs.changed[i] <= d.trustedTo())
		}
	}
	return n
}

func (l layer) String() string { return fmt.Sprint(l.LayerID, l.blocks, l.changed) }
