package fsm

import (
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A flatten stores the parent's blocks in the layers up to chunk.FlattenSeq, so each view of a clone must see those. In
// format 13, a draft that began empty did not see chunk.FlattenSeq, and its images inherit that lineage. The upgrade
// resets the heads of image volumes, but the lineage of a snapshot cannot change. A primary refuses the flatten of such
// a view if that would change data, or if it is too old to check. The leader then cancels the flatten.

// CancelFlatten makes a clone lazy again, because a primary has refused to flatten one of its views. It is Stale if
// each view sees the layers that a flatten fills.
type CancelFlatten struct {
	Volume chunk.VolumeID
	Time   uint64 // microseconds since the epoch, for an event
}

func (c CancelFlatten) apply(s *State) (any, error) {
	v, err := s.VolumeByID(c.Volume)
	if err != nil || !v.Flattening {
		return nil, err
	}
	obstacles := s.unflattenable(v)
	if len(obstacles) == 0 {
		return nil, refuse(Stale, "no view of %s prevents its flatten", v.Path)
	}

	v.Flattening, v.Progress = false, 0
	put(s, v)
	s.restage(v)
	s.recordEvents("", Event{
		Key: "flatten", Severity: Warning, Time: c.Time, Topic: s.topic("unflattened", v.Path),
		What: fmt.Sprintf("the flatten of %.400s was canceled", v.Path),
		Why:  fmt.Sprintf("It could have changed data, because this content began as an empty draft in version 0.10.0: %.400s.", abridge(obstacles)),
		Do:   "if a node still runs an older version, upgrade it and flatten again; otherwise keep the clone, or copy it with localsnap volume export and localsnap volume import",
	})
	return nil, nil
}

// unflattenable describes the views of v that do not see chunk.FlattenSeq.
func (s *State) unflattenable(v Volume) (views []string) {
	for _, n := range s.snapshotsOf(v) {
		switch {
		case s.purgeable(n), n.Lineage.Sees(chunk.FlattenSeq):
		case n.Hidden:
			views = append(views, "a deleted snapshot with clones")
		default:
			views = append(views, "snapshot "+n.Name)
		}
	}
	if !v.Lineage.Sees(chunk.FlattenSeq) {
		views = append(views, "the current content")
	}
	return views
}

// exposeFlattenLayer adds chunk.FlattenSeq to a head that does not see it, if that layer is known to be empty. The head's
// content then stays the same. The caller stores v.
func (s *State) exposeFlattenLayer(v *Volume) {
	if s.Format() < cleanHeadFormat || v.Lineage.Sees(chunk.FlattenSeq) {
		return
	}

	layer := chunk.Range{From: chunk.FlattenSeq, To: chunk.FlattenSeq}
	purged := s.snapshotRecords(v.ID) == 0 && !v.awaitsPurge(layer) && s.purgesAreFinal(*v)
	attached := len(s.Holders(v.ID)) > 0 // a client would keep the old view
	if purged && !attached {
		v.Lineage = slices.Clone(v.Lineage)
		v.Lineage[0].To = chunk.FlattenSeq
		v.Seq++
		v.Merged = v.Seq
	}
}
