package fsm

import (
	"cmp"
	"slices"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A copy is a move, a restore, an import or a standby volume's update. Before a copy starts, the leader
// checks that it fits beside the unfinished ones. A move has a record of its own (move.go). The others
// declare their size with PlanCopy.

// Copy is an unfinished copy.
type Copy struct {
	Volume Volume // the volume that it writes; for a move, the target
	Source Volume // only for a move

	// Planned is the number of bytes that it writes to the volume's current layer in total. It is 0 for
	// a move, if the size is unknown, or if the copy has lost its reservation and so cannot continue.
	Planned uint64
}

// PlanCopy records how many bytes the holder of a reservation will write to a volume that is marked as
// Restoring. It has no effect on another volume.
type PlanCopy struct {
	User        string
	Reservation uuid.UUID
	Bytes       uint64
}

// copyPlan is the record of a PlanCopy.
type copyPlan struct {
	Volume      chunk.VolumeID
	Reservation uuid.UUID
	Bytes       uint64
}

// maxCopyPlans bounds the plans, which share one record. The oldest are dropped.
const maxCopyPlans = 256

var keyCopyPlans = []byte("copy-plans")

// IsCopy reports whether only a copy can write to v.
func (v Volume) IsCopy() bool {
	return v.IsTarget() || v.Mark == Restoring && v.Trash == nil && !v.Purging
}

// copyPlans returns the plans whose volumes are still incomplete, oldest first.
func (s *State) copyPlans() []copyPlan {
	plans, _ := lookUp[[]copyPlan](s.bucket(bucketMeta), keyCopyPlans)
	return slices.DeleteFunc(plans, func(p copyPlan) bool {
		v, err := s.VolumeByID(p.Volume)
		return err != nil || !v.IsCopy()
	})
}

// Copies returns the unfinished moves, and the unfinished copies that have a plan.
func (s *State) Copies() (copies []Copy) {
	for _, v := range s.Moving() {
		if v.Move != nil {
			copies = append(copies, Copy{Volume: s.volume(v.Move.Target), Source: v})
		}
	}
	copies = append(copies, s.Plans()...)
	slices.SortFunc(copies, func(a, b Copy) int { return cmp.Compare(a.Volume.ID, b.Volume.ID) })
	return copies
}

// Plans returns the unfinished copies that have a plan, in the order of their plans.
func (s *State) Plans() (copies []Copy) {
	for _, p := range s.copyPlans() {
		c := Copy{Volume: s.volume(p.Volume)}
		if _, reserved := load[Reservation](s, p.Reservation[:]); reserved {
			c.Planned = p.Bytes
		}
		copies = append(copies, c)
	}
	return copies
}

func (c PlanCopy) apply(s *State) (any, error) {
	r, v, err := s.updater(c.User, c.Reservation)
	if err != nil || v.Mark != Restoring {
		return nil, err
	}
	plans := slices.DeleteFunc(s.copyPlans(), func(p copyPlan) bool { return p.Volume == v.ID })
	plans = append(plans, copyPlan{Volume: v.ID, Reservation: r.UUID, Bytes: min(c.Bytes, v.Size)})
	plans = plans[max(0, len(plans)-maxCopyPlans):]
	putMeta(s, keyCopyPlans, plans)
	return nil, nil
}
