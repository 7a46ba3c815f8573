package fsm

import (
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A PurgeOrder has the parts of a [Purge] that decide which data the chunkservers destroy. The leader sends it
// to another server as JSON, for [State.CheckPurge].
type PurgeOrder struct {
	Volume   chunk.VolumeID
	Copysets chunk.CopysetRange
	Views    [][]byte // the keys of Purge.Views
	UpTo     chunk.Seq

	// The purge of a moved volume also stores a tombstone, under both of its IDs. That makes reads fail.
	FirstID   chunk.VolumeID
	Tombstone chunk.Tombstone `json:",omitzero"`
}

// Order returns the order for running p on the volume's copysets.
func (p Purge) Order(copysets chunk.CopysetRange) PurgeOrder {
	o := PurgeOrder{Volume: p.Volume.ID, Copysets: copysets, UpTo: p.UpTo, FirstID: p.Volume.FirstID(), Tombstone: p.Volume.Tombstone}
	o.Views = make([][]byte, len(p.Views))
	for i, view := range p.Views {
		o.Views[i] = []byte(view.Key())
	}
	return o
}

// CheckPurge returns an error unless the order preserves all data that this state can read.
//
// The order need not equal this state's own job, because the job of a busy volume changes faster than two
// servers can compare it. Every new view continues an existing one, so below UpTo it sees the same layers as that
// one. An order that passes therefore passes in all later states too, until the volume is gone, or until a
// rollback merges gaps. In that last case the error is Stale, and the leader needs a new order.
func (s *State) CheckPurge(o PurgeOrder) error {
	own, err := s.Purge(o.Volume)
	if err != nil {
		return err
	}

	v := own.Volume
	buries := o.Tombstone != chunk.Tombstone{}
	switch {
	case o.Copysets != s.RangeOf(v):
		return fmt.Errorf("the volume is in the copysets %v, not %v", s.RangeOf(v), o.Copysets)
	case o.UpTo > own.UpTo:
		return fmt.Errorf("the volume is in use, and its views are complete only up to layer %d, not %d", own.UpTo, o.UpTo)
	case buries && (o.Tombstone != v.Tombstone || o.FirstID != v.FirstID()):
		return fmt.Errorf("volume %d has not moved to volume %d", o.FirstID, o.Tombstone.Successor)
	case o.UpTo < v.Merged && !v.Purging:
		return refuse(Stale, "the volume was rolled back since, and its views have fewer gaps now")
	case v.IsTarget() && !v.Purging: // its views arrive with the end of the move
		return fmt.Errorf("the volume is the target of the move of volume %d", v.TargetOf)
	}

	kept := make(map[string]bool, len(o.Views))
	for _, key := range o.Views {
		kept[string(key)] = true
	}
	for _, view := range own.Views {
		affected := view.Lineage().Freeze(o.UpTo)
		if !kept[chunk.NewView(v.ID, affected, nil).Key()] {
			return fmt.Errorf("the purge omits the view of the layers %v", affected)
		}
	}
	return nil
}

// CompareStates makes all servers compute a [Digest] now, instead of at the end of the period. It changes no record.
type CompareStates struct{}

func (CompareStates) apply(s *State) (any, error) {
	s.compare = true
	return nil, nil
}
