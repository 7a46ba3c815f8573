package fleet

import (
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
)

// Unreadable returns the ranges of a copyset that no in-sync replica can read. It omits a range that only
// some replicas report, because the others can repair it. more means that the reports omit some ranges.
func (f *Fleet) Unreadable(config chunk.Copyset) (ranges []wire.UnreadableRange, more bool) {
	for i, m := range InSync(config) {
		d := f.damage(config.ID, m)
		if d.none() || d.Unknown {
			return nil, false
		}
		reported := slices.Clone(f.sessions[m.Chunkserver].Sign.Unreadable.Ranges)
		reported = slices.DeleteFunc(reported, func(r wire.UnreadableRange) bool { return r.Copyset != config.ID })
		if i > 0 {
			reported = intersect(ranges, reported)
		}
		ranges, more = reported, more || d.More
	}
	return ranges, more
}

// intersect returns the ranges that are in both lists. A range is marked as retained if it has that mark in
// either list.
func intersect(a, b []wire.UnreadableRange) (common []wire.UnreadableRange) {
	byLayer := make(map[chunk.LayerID][]wire.UnreadableRange)
	for _, r := range b {
		byLayer[r.Layer] = append(byLayer[r.Layer], r)
	}
	for _, x := range a {
		for _, y := range byLayer[x.Layer] {
			if off, end := max(x.Off, y.Off), min(x.Off+x.Len, y.Off+y.Len); off < end {
				common = append(common, wire.UnreadableRange{Copyset: x.Copyset, Layer: x.Layer, Off: off, Len: end - off, Retained: x.Retained || y.Retained})
			}
		}
	}
	return common
}

// DamagedIn returns the copysets in which an in-sync replica may have unreadable blocks of a volume.
func (f *Fleet) DamagedIn(volume chunk.VolumeID) []chunk.Copyset {
	return slices.DeleteFunc(f.Damaged(), func(config chunk.Copyset) bool {
		return !slices.ContainsFunc(f.damages(config, 0), func(d Damage) bool { return d.More || slices.Contains(d.Volumes, volume) })
	})
}
