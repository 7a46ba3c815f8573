package fsm

import (
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A volume's head may read data from layers older than the one that it writes to. Overwriting such
// data turns it into garbage, unless the snapshot from which the head continued still references
// it. If that snapshot is gone, a volume with a writer erodes: its writes create garbage that no
// command records. That garbage is purged when the erosion ends, and periodically by a [Sweep].
//
// A volume that is not a clone and never had a snapshot deleted does not erode.

// Sweep flags all eroding volumes for purging. Its value is their number, an int. From format 15 on, it stops
// after 500 volumes, and the next Sweep continues with the others.
type Sweep struct {
	Time  uint64 // microseconds since the epoch
	Clock uint64 `json:",omitempty" since:"3,drop"` // the leader's reading of the cluster clock
}

// metaNextSwept is the ID of the volume at which the last Sweep has stopped, or 0.
const metaNextSwept = "nextSwept"

// Swept returns the time of the last Sweep (see [State.Time]), and whether any volume is eroding and could benefit
// from another. The time is 0 if there was no Sweep, or if the last one is unfinished.
func (s *State) Swept() (time uint64, eroding bool) {
	eroding = s.count(byErosion, "") > 0
	if s.meta(metaNextSwept) != 0 {
		return 0, eroding
	}
	return s.meta(metaSwept), eroding
}

// erode recomputes Volume.Eroding. Commands call it after changing a volume's writer, snapshots or
// flattening state.
func (s *State) erode(id chunk.VolumeID) {
	v := s.volume(id)
	_, written := s.Writer(id)
	if s.updateErosion(&v, written) {
		put(s, v)
	}
}

// updateErosion is erode for a caller that stores v itself. It reports whether v has changed.
func (s *State) updateErosion(v *Volume, written bool) bool {
	eroding := written && s.erodible(*v)
	if eroding == v.Eroding {
		return false
	}
	if v.Eroding {
		s.addGarbage(v, chunk.Range{From: v.ErodedFrom, To: v.Seq})
	}
	v.Eroding = eroding
	s.restartErosion(v)
	return true
}

// restartErosion records that v.Dirty covers all overwrites so far.
func (s *State) restartErosion(v *Volume) {
	v.ErodedFrom = 0
	if v.Eroding && s.Format() >= 6 {
		v.ErodedFrom = v.Seq
	}
}

// erodible reports whether the head may read older layers that no snapshot preserves as the head
// sees them.
func (s *State) erodible(v Volume) bool {
	if v.IsTarget() {
		return false
	}
	if v.Seq == 1 { // only flattening can have created an older layer
		return v.Origin != nil && (v.Flattening || v.Parent == uuid.Nil)
	}
	before := v.Lineage.Freeze(v.Seq - 1)
	from := number(before[len(before)-1].To) // the sequence number of the snapshot from which the head continued
	var id []byte
	for _, group := range []string{visible(v.ID), hidden(v.ID), made(v.ID)} {
		if id == nil {
			id = s.find(bySeq, group, from)
		}
	}
	return id == nil || s.snapshot(uuid.UUID(id)).Status != SnapshotDone
}

func (c Sweep) apply(s *State) (any, error) {
	first, limit := chunk.VolumeID(s.meta(metaNextSwept)), s.batchLimit()
	volumes := s.idsFrom(byErosion, "", first, limit)
	if len(volumes) == limit {
		s.setMeta(metaNextSwept, uint64(volumes[limit-1])+1)
	} else if first != 0 {
		s.setMeta(metaNextSwept, 0)
	}

	for _, id := range volumes {
		v := s.volume(id)
		s.addGarbage(&v, chunk.Range{From: v.ErodedFrom, To: v.Seq})
		s.restartErosion(&v)
		put(s, v)
	}
	s.setMeta(metaSwept, s.Time(c.Time, max(s.Clock(), c.Clock)))
	return len(volumes), nil
}
