package fsm

import (
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Blocks of a target can become corrupt on all its replicas, while the source still has them. A repair
// interrupts the round, and copies those ranges again in two kinds of step:
//
//  1. The mover clears the ranges in each corrupt layer. Overwriting them would not do, because the layer's
//     snapshot may be deleted, so that the right content is unknown.
//  2. It rewrites the ranges of each twin that may see such a layer, oldest first, where they differ from
//     the snapshot.
//
// No unreadable block is left then, not even one that newer layers hide.

// MoveDamage describes the unreadable blocks of a target.
type MoveDamage struct {
	Layers []chunk.Seq // ascending
	Ranges []ByteRange // ascending; they cover the blocks of all those layers
}

// ByteRange is a range of a volume.
type ByteRange struct {
	Offset, Length uint64
}

// MoveRepair is the state of a repair.
type MoveRepair struct {
	MoveDamage           // Layers has only those that are not cleared yet
	Next       chunk.Seq // the twins from this one on are not rewritten yet
	Resume     MoveStep  `json:",omitzero"` // the step that the repair has interrupted
}

// beginRepair starts a repair, unless one is running. The current step must have no reservation.
func (m *Move) beginRepair(damage *MoveDamage) {
	if m.Repair == nil && damage != nil && len(damage.Layers) > 0 {
		m.Repair = &MoveRepair{MoveDamage: *damage, Next: damage.Layers[0], Resume: m.Step}
		m.Step = MoveStep{}
	}
}

// complete records that a step of the repair is done.
func (r *MoveRepair) complete(step MoveStep) {
	if step.Clear {
		r.Layers = r.Layers[1:]
	} else {
		r.Next = step.Seq + 1
	}
}

// nextRepairStep is like [State.nextStep] for the repair of v. A step that clears has no snapshot, so the
// one returned has only the view of its layer.
func (s *State) nextRepairStep(v Volume) (MoveStep, Snapshot, bool) {
	r := v.Move.Repair
	if len(r.Layers) > 0 {
		seq := r.Layers[0]
		return MoveStep{Seq: seq, Clear: true}, Snapshot{Seq: seq, Lineage: chunk.NewLineage().Freeze(seq)}, true
	}
	live := s.liveSnapshots(v)
	i := slices.IndexFunc(live, func(ref snapshotRef) bool { return ref.seq >= r.Next })
	if i < 0 || live[i].seq > max(v.Move.Copied, r.Resume.Seq) {
		return MoveStep{}, Snapshot{}, false
	}
	return MoveStep{Seq: live[i].seq, Rewrite: true}, s.snapshot(live[i].id), true
}

// continueMove returns the next step of the repair or of the round. It ends a repair that is complete.
func (s *State) continueMove(v Volume) (MoveStep, Snapshot, bool) {
	if m := v.Move; m.Repair != nil {
		if step, n, ok := s.nextRepairStep(v); ok {
			return step, n, true
		}
		m.Step, m.Repair = m.Repair.Resume, nil
	}
	return s.nextStep(v)
}
