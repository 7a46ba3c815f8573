package fsm

import "github.com/localsnap/localsnap/chunkserver/chunk"

// Sharer is a snapshot that shares data with its volume.
type Sharer struct {
	Snapshot
	Clones int // number of unflattened clones, including those in /RecycleBin
}

// Sharers returns the snapshots of v that are still readable, and therefore retain data.
func (s *State) Sharers(v Volume) (sharers []Sharer) {
	for _, n := range s.snapshotsOf(v) {
		if !s.purgeable(n) {
			sharers = append(sharers, Sharer{n, s.count(byParent, children(n.UUID, true)) + s.count(byParent, children(n.UUID, false))})
		}
	}
	return sharers
}

// Sharing returns the lineage of the head, followed by those of sharers.
func (v Volume) Sharing(sharers []Sharer) []chunk.Lineage {
	views := []chunk.Lineage{v.Lineage}
	for _, n := range sharers {
		views = append(views, n.Lineage)
	}
	return views
}
