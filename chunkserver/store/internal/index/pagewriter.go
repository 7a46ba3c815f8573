package index

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"math/bits"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
)

// A pageWriter writes new pages, and coalesces adjacent ones.
type pageWriter struct {
	table   *Table
	changes *blockspace.Changes
	sharer  *pageSharer
	run     []byte // not yet written
	at      blockspace.Addr
	content []byte // scratch space
}

// repack moves the edited records of c to other pages, which are shared if possible, and otherwise new.
func (w *pageWriter) repack(c *captured) error {
	var records [chunk.Parts]record
	for i := range Each(c.edited) {
		records[i] = c.records[rank(c.edited, i)]
	}
	kept := w.dissolve(&c.version, &records)

	shared := w.sharer.share(c, &records)
	for _, p := range shared {
		w.changes.Add(p.addrs[0])
	}

	written, err := w.pack(&records, c.inheritedParts != 0)
	c.pages = slices.Concat(kept, shared, written)
	return err
}

// dissolve releases the pages of v that are not worth keeping, adds their current records to records, and returns the
// other pages. So that a random write does not cost a page, a page stays unless it is a quarter obsolete or half empty.
// A shared page stays even then, because its release would free nothing.
func (w *pageWriter) dissolve(v *version, records *[chunk.Parts]record) (kept []pageUse) {
	for _, p := range v.pages {
		p.live &^= v.edited
		if p.live != 0 {
			dense := 4*bits.OnesCount64(p.live) >= 3*bits.OnesCount64(p.holds) && 2*p.length >= chunk.BlockSize
			stays := dense || v.inherits && w.sharer.isShared(p.page)
			var live recordSet
			if !stays {
				live, _ = w.table.recordsIn(v.ref, p.page, p.live) // a corrupt page stays, for a writer to find
			}
			if live.parts == 0 {
				kept = append(kept, p)
				continue
			}
			for i := range Each(p.live) {
				records[i] = live.record(i)
			}
		}
		for _, a := range p.addrs {
			w.changes.Remove(a)
		}
	}
	return kept
}

// pack writes records to new pages. If offered is set, other chunks may share those.
func (w *pageWriter) pack(records *[chunk.Parts]record, offered bool) (written []pageUse, err error) {
	left := 0
	for _, r := range records {
		if r.len() > 0 {
			left += r.len() + 2
		}
	}

	for i := 0; left > 0; {
		share := left / blocksFor(left) // pages of equal length leave room to grow in each
		p, content := new(page), w.content[:0]
		for ; i < chunk.Parts && len(content) < share; i++ {
			r := records[i]
			if r.len() == 0 {
				continue
			}
			if p.holds != 0 && len(content)+2+r.len() > chunk.BlockSize {
				break
			}
			content = append(append(binary.AppendUvarint(content, uint64(r.len())), r.head...), r.rest...)
			p.holds, left = p.holds|1<<i, left-r.len()-2
		}
		w.content = content
		if err := w.write(p, content); err != nil {
			return nil, err
		}

		packed := recordSet{p.holds, bytes.Clone(content)}
		w.table.cachePage(p, packed)
		if offered {
			w.sharer.offer(p, packed)
		}
		written = append(written, pageUse{p, p.holds})
	}
	return written, nil
}

var zeroBlock [chunk.BlockSize]byte

func (w *pageWriter) write(p *page, content []byte) (err error) {
	p.length, p.sum = len(content), crc32.Checksum(content, castagnoli)
	if p.addrs, err = w.table.pages.Allocate(nil, blocksFor(p.length), false); err != nil {
		return err
	}
	for i, a := range p.addrs {
		if len(w.run) == chunk.PartSize || a != w.at+blockspace.Addr(len(w.run)/chunk.BlockSize) {
			if err := w.flush(); err != nil {
				return err
			}
			w.at = a
		}
		block := content[i*chunk.BlockSize : min(len(content), (i+1)*chunk.BlockSize)]
		w.run = append(append(w.run, block...), zeroBlock[len(block):]...)
		w.changes.Add(a)
	}
	return nil
}

func (w *pageWriter) flush() error {
	if len(w.run) == 0 {
		return nil
	}
	run := w.run
	w.run = run[:0]
	return w.table.pages.Write(run, w.at)
}
