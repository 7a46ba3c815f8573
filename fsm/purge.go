package fsm

import (
	"math"
	"slices"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Purge describes the job of freeing the blocks that no view of a volume sees. The job is
// idempotent and may run concurrently with itself. A flatten must not write to a purged volume, so
// chunkservers never run the two at once.
type Purge struct {
	Volume    Volume
	Views     []*chunk.View // all views, without parents, the head frozen at Volume.Seq; empty if the volume is being purged
	UpTo      chunk.Seq     // highest sequence number for which Views is complete
	Ranges    []chunk.Range // only chunks that have a layer in one of these can hold garbage
	Snapshots []uuid.UUID   // snapshots whose deletion the job completes

	Liveness chunk.Liveness // each copyset must store it before it frees blocks
}

// Done returns the command that records the job's completion.
func (p Purge) Done() PurgeDone {
	return PurgeDone{Volume: p.Volume.ID, Garbage: p.Volume.Garbage, Snapshots: p.Snapshots}
}

// PurgeProgress records the progress of deleting some snapshots.
type PurgeProgress struct {
	Snapshots []uuid.UUID
	Percent   int // 0 to 100
}

// PurgeDone records the completion of a Purge. It removes the snapshots, and the volume if that was
// being purged. Garbage created since the job started remains for another purge.
type PurgeDone struct {
	Volume    chunk.VolumeID
	Garbage   uint64
	Snapshots []uuid.UUID
}

// Purges returns up to limit IDs of volumes with garbage to purge, starting at from. A deleted
// snapshot is not garbage while it has readers.
func (s *State) Purges(from chunk.VolumeID, limit int) []chunk.VolumeID {
	volumes := s.idsFrom(byGarbage, "", from, limit)
	if s.Format() >= 5 {
		return volumes
	}
	left, latest := limit, chunk.VolumeID(0)
	s.scan(byDeletion, "", number(from), func(key, id []byte) bool {
		if v := chunk.VolumeID(fromNumber(key)); v != latest && s.count(byReader, string(id)) == 0 {
			volumes, latest = append(volumes, v), v
			left--
		}
		return left > 0
	})
	slices.Sort(volumes)
	volumes = slices.Compact(volumes)
	return volumes[:min(len(volumes), limit)]
}

// Jobs returns the numbers of clones being flattened and of volumes with garbage to purge.
func (s *State) Jobs() (flatten, purge int) {
	flatten, purge = s.count(byFlattening, ""), s.count(byGarbage, "")
	if s.Format() < 5 {
		purge = len(s.Purges(0, math.MaxInt))
	}
	return flatten, purge
}

// markGarbage flags the volume of a deleted snapshot for purging once the snapshot has no readers.
// Formats before 5 scan for such snapshots instead.
func (s *State) markGarbage(n Snapshot) {
	if s.Format() >= 5 && s.purgeable(n) {
		s.removeView(n)
	}
}

// markAllGarbage applies markGarbage to all deleted snapshots during the upgrade to format 5.
func (s *State) markAllGarbage() {
	for _, id := range s.uuids(byDeletion, "") {
		s.markGarbage(s.snapshot(id))
	}
}

// Purge returns the purge job for a volume.
func (s *State) Purge(id chunk.VolumeID) (Purge, error) {
	v, err := s.VolumeByID(id)
	if err != nil {
		return Purge{}, err
	}
	p := Purge{Volume: v, Views: []*chunk.View{}, UpTo: chunk.MaxSeq, Ranges: v.dirtyRanges(), Snapshots: []uuid.UUID{}, Liveness: s.Liveness(v)}
	if v.Purging {
		return p, nil
	}
	p.Views, p.UpTo = s.views(v, nil), v.Seq
	for _, id := range s.uuids(byDeletion, number(v.ID)) {
		if s.purgeable(s.snapshot(id)) {
			p.Snapshots = append(p.Snapshots, id)
		}
	}
	return p, nil
}

func (c PurgeProgress) apply(s *State) (any, error) {
	if err := checkPercent(c.Percent); err != nil {
		return nil, err
	}
	for _, id := range c.Snapshots {
		if n, ok := load[Snapshot](s, id[:]); ok && n.Status == SnapshotDeleting {
			n.Progress = max(n.Progress, c.Percent)
			put(s, n)
		}
	}
	return nil, nil
}

func checkPercent(percent int) error {
	if percent < 0 || percent > 100 {
		return refuse(InvalidArgument, "invalid progress of %d percent", percent)
	}
	return nil
}

func (c PurgeDone) apply(s *State) (any, error) {
	v, ok := load[Volume](s, Volume{ID: c.Volume}.key())
	if !ok {
		return nil, nil
	}
	for _, id := range c.Snapshots {
		n, ok := load[Snapshot](s, id[:])
		if ok && (n.Volume != v.ID || !s.purgeable(n)) {
			return nil, refuse(BadStatus, "snapshot %s of %s can still be read", id, v.Path)
		}
	}
	for _, id := range c.Snapshots {
		remove(s, Snapshot{UUID: id})
	}
	s.recordPurge(v)
	dirty := len(v.Dirty)
	v.Dirty = slices.DeleteFunc(v.Dirty, func(d DirtyRange) bool { return d.Index <= c.Garbage })
	switch {
	case v.Garbage != c.Garbage:
		if len(v.Dirty) < dirty {
			put(s, v)
		}
	case v.Purging:
		remove(s, v)
	case v.Garbage != 0:
		v.Garbage = 0
		put(s, v)
	}
	return nil, nil
}
