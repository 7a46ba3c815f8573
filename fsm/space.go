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

// HasSnapshots reports whether a volume has a snapshot of any kind. It decodes no record.
func (s *State) HasSnapshots(id chunk.VolumeID) (found bool) {
	for _, group := range []string{visible(id), made(id), hidden(id)} {
		s.scan(bySeq, group, "", func(_, _ []byte) bool {
			found = true
			return false
		})
	}
	return found
}
