package store

import (
	"slices"
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// diffTime is the time budget of one Diff call.
const diffTime = 500 * time.Millisecond

// Diff returns the blocks in the wanted chunks of [from, until) that differ between view and base.
// With a nil base it returns the blocks that hold data. It stops early when the encoding reaches
// about room bytes or the time budget is spent, but always covers at least one full stripe set.
func (s *Store) Diff(view, base *chunk.View, from, until uint32, wanted func(index uint32) bool, room int) (chunk.Diff, error) {
	if err := s.failure(); err != nil {
		return chunk.Diff{}, stopped(err)
	}
	began := time.Now()
	volumes := slices.Concat(volumesOf(view), volumesOf(base))
	slices.Sort(volumes)
	d := chunk.Diff{From: from}
	for index, err := range s.index.ChunksWithin(slices.Compact(volumes), from, until) {
		if err != nil {
			return d, err
		}
		if !wanted(index) {
			continue
		}
		if index-from >= chunk.MaxStripes && (d.EncodedLen() >= room || time.Since(began) > diffTime) {
			d.Next = index
			return d, nil
		}
		blocks, err := s.index.Diff(view, base, index, allBlocks)
		if err != nil {
			return d, err
		}
		d.Add(index, &blocks)
	}
	d.Next = max(from, until)
	return d, nil
}

// volumesOf returns the volumes in a view's chain.
func volumesOf(view *chunk.View) (volumes []chunk.VolumeID) {
	for v := view; v != nil; v = v.Parent() {
		volumes = append(volumes, v.Volume())
	}
	return volumes
}
