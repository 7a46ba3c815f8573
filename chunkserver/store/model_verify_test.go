package store

import (
	"bytes"
	"context"
	"maps"
	"slices"

	"github.com/google/go-cmp/cmp"

	"github.com/localsnap/localsnap/chunkserver/buffer"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/files"
	"github.com/localsnap/localsnap/chunkserver/store/internal/layout"
)

// verify reads every block of every view, and has each compared with another one.
func (r *run) verify() {
	type shown struct {
		view *chunk.View
		content
	}
	var all []shown
	for _, v := range r.volumes {
		all = append(all, shown{v.view(), v.head})
		if v.opened != nil {
			all = append(all, shown{chunk.NewView(v.id, v.lineage, v.opened), v.head})
		}
		for _, s := range v.snaps {
			all = append(all, shown{s.view(), s.content})
		}
	}
	for _, s := range all {
		r.compare(s.view, s.content)
		base := all[r.rng.IntN(len(all))]
		r.compareDiff(s.view, base.view, s.content, base.content)
		r.compareDiff(s.view, nil, s.content, nil)
	}
	if len(all) > 0 { // whole parts are read in another way
		s := all[r.rng.IntN(len(all))]
		r.compareRange(s.view, s.content, uint32(r.rng.IntN(modelChunks)), 0, 2*chunk.PartBlocks+1)
	}
}

// compareDiff checks that the diff of two views covers every difference, and that the diff of
// one view is exactly its blocks with data.
func (r *run) compareDiff(view, base *chunk.View, now, then content) {
	d, err := r.s.Diff(view, base, 0, modelChunks, func(uint32) bool { return true }, 0)
	if err != nil || d.Next != modelChunks {
		if !r.excuses(err) && !r.lostRecord(err) {
			r.errorf("diff of volume %d, %v: up to chunk %d, %v", view.Volume(), view.Lineage(), d.Next, err)
		}
		return
	}
	told := maps.Collect(d.Chunks())
	for index := range uint32(modelChunks) {
		blocks := told[index]
		for _, b := range places {
			at := place{index, b}
			in, differs := blocks[b/chunk.PartBlocks]>>(b%chunk.PartBlocks)&1 != 0, now[at] != then[at]
			if differs && !in || in && !differs && base == nil {
				r.errorf("block %d of chunk %d of volume %d, %v, has stamp %d, and %d in the base %v: diff says %v",
					b, index, view.Volume(), view.Lineage(), now[at], then[at], base, in)
			}
		}
	}
}

// compare reads the model's blocks, adjacent ones in one call.
func (r *run) compare(view *chunk.View, want content) {
	for index := range uint32(modelChunks) {
		for i, n := 0, 0; i < len(places); i += n {
			for n = 1; i+n < len(places) && n < maxAsyncBlocks && places[i+n] == places[i]+n; {
				n++
			}
			if !r.compareRange(view, want, index, places[i], n) {
				return
			}
		}
	}
}

var zeroBlock = make([]byte, chunk.BlockSize)

// block returns the content of a block, which is valid until the next call.
func (r *run) block(stamp uint64) []byte {
	if stamp == 0 {
		return zeroBlock
	}
	setStamp(r.expected, stamp)
	return r.expected
}

// compareRange reads n blocks, from first on, in both ways. It reports false if nothing can be read.
func (r *run) compareRange(view *chunk.View, want content, index uint32, first, n int) bool {
	ref, off := chunk.Ref{Volume: view.Volume(), Index: index}, uint32(first*chunk.BlockSize)
	p := buffer.Take(n * chunk.BlockSize)
	defer buffer.Give(p)
	err := r.s.ReadAt(view, ref, p, off)
	for err != nil && r.repaired(err) {
		err = r.s.ReadAt(view, ref, p, off)
	}
	switch {
	case r.lostRecord(err):
		r.counts["reads of lost records"]++
		return true
	case r.excuses(err):
		r.recover()
		return false
	case err != nil:
		r.errorf("read %d of chunk %d of volume %d, %v: %v", first, index, view.Volume(), view.Lineage(), err)
		return false
	}
	if n <= maxAsyncBlocks {
		got := buffer.Take(len(p))
		defer buffer.Give(got)
		if startRead(r.s, view, ref, got, first) && !bytes.Equal(got, p) {
			r.errorf("read %d of chunk %d of volume %d, %v: Reader returned different data", first, index, view.Volume(), view.Lineage())
		}
	}
	for _, b := range places {
		if b < first || b >= first+n {
			continue
		}
		if stamp := want[place{index, b}]; !bytes.Equal(blockOf(p, b-first), r.block(stamp)) {
			r.errorf("block %d of chunk %d of volume %d, %v: not stamp %d", b, index, view.Volume(), view.Lineage(), stamp)
		}
	}
	return true
}

// finish checks everything, deletes everything, and looks for leaks.
func (r *run) finish() {
	r.finishing = true
	r.disk.CutAfter(0)
	r.disk.FailReads("", 0)
	r.disk.Occupy(false)
	if r.devices != nil {
		for _, d := range r.devices.disks {
			d.CutAfter(0)
		}
	}
	if r.struck() != "" {
		r.recover()
	}
	r.resync()
	r.check()
	for len(r.volumes) > 0 {
		for _, v := range slices.Clone(r.volumes) {
			for i := len(v.snaps) - 1; i >= 0; i-- {
				r.deleteSnapshot(v, i)
			}
			r.deleteVolume(v)
		}
	}
	var ops []issued
	for _, op := range r.later {
		ops = append(ops, r.op(op, func() {}))
	}
	if len(ops) > 0 {
		r.issue(ops)
	}
	r.check()
	if usage, err := r.s.Usage(); err != nil || usage.Used != 0 && !r.leaky {
		r.errorf("after everything was deleted: %+v, %v", usage, err)
	}
	for i, last := range r.last {
		r.s.Committed(chunk.CopysetID(i), last)
	}
	for _, full := range []bool{false, true} { // free slots don't keep their room on a full disk
		r.disk.Occupy(full)
		if err := r.s.Checkpoint(context.Background()); err != nil {
			r.errorf("checkpoint: %v", err)
		}
	}
	for _, name := range []string{files.SlotFile, layout.IndexFile} {
		if left := r.disk.Unshared()[name]; len(left) > 0 && !r.leaky {
			r.errorf("%d blocks of %s are left after everything was deleted", len(left), name)
		}
	}
	if err := r.s.Close(); err != nil {
		r.errorf("close: %v", err)
	}
}

func (r *run) check() {
	r.verify()
	err := r.s.Check(context.Background(), func(f Finding) {
		if !r.repaired(&DamageError{f.Ref, f.Seq, f.Block}) {
			r.errorf("check: %v", f)
		}
	})
	if err != nil {
		r.tolerate(err)
		return
	}
	r.audit()
	r.compareQueries()
	r.compareDigests()
}

// compareDigests checks that the store has the same layers as the twin.
func (r *run) compareDigests() {
	for _, v := range r.volumes {
		for i := range uint32(modelChunks) {
			ref := chunk.Ref{Volume: v.id, Index: i}
			own, err1 := r.s.Digest(ref)
			others, err2 := r.twin.Digest(ref)
			if !r.excuses(err1) && (!slices.Equal(own, others) || err1 != nil || err2 != nil) {
				r.errorf("digests of %v, and at the twin: %v, %v\n%s", ref, err1, err2, cmp.Diff(own, others))
			}
		}
	}
}
