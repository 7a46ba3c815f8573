package index

import (
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/store/internal/blockspace"
)

// Audit recounts all references, and reports where the saved counts differ. It is a writer, and no
// Capture may be in progress. If part of the index is unreadable, it compares nothing.
func (t *Table) Audit(report func(error)) error {
	var data, pages blockspace.Audit
	complete := true
	add := func(v *version) {
		unreadable, _ := t.readRecords(v, all, func(_ int, r record) { r.addresses(data.Add) })
		complete = complete && unreadable == 0
		for _, p := range v.pages {
			for _, a := range p.addrs {
				pages.Add(a)
			}
		}
	}
	volumes, err := t.Volumes()
	if err != nil {
		return err
	}
	for _, volume := range volumes {
		for index, err := range t.chunksWithin([]chunk.VolumeID{volume}, 0, allIndices) {
			if err != nil {
				return err
			}
			v, err := t.outline(chunk.Ref{Volume: volume, Index: index})
			complete = complete && err == nil
			add(&v)
		}
	}
	t.mu.Lock()
	emptied := slices.Clone(t.garbage)
	for _, of := range t.unsaved {
		for _, c := range of {
			if len(c.layers) == 0 {
				emptied = append(emptied, c)
			}
		}
	}
	t.mu.Unlock()
	for _, c := range emptied {
		add(&c.version)
	}
	if complete {
		t.data.Compare(&data, &t.references, report)
		t.pages.Compare(&pages, new(blockspace.Changes), report)
	}
	return nil
}
