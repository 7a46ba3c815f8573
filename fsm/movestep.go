package fsm

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// movePrefix starts the names of a mover's snapshots.
const movePrefix = "move-"

// movePurpose is stored in the reservation of each step. The digest covers it, so it is part of the format.
const movePurpose = "a move"

// MoveStep is the mover's work on one snapshot. During it, the head of the target is the snapshot's twin.
type MoveStep struct {
	Seq      chunk.Seq // of the snapshot; 0 between rounds
	Snapshot uuid.UUID
	Compare  bool   `json:",omitempty"` // the mover compares the twin instead of writing it
	Clear    bool   `json:",omitempty"` // a repair clears the layer Seq, which needs no snapshot
	Rewrite  bool   `json:",omitempty"` // a repair rewrites the twin
	Offset   uint64 `json:",omitempty"` // the step is complete below this byte

	// Reservation opens the target. Each attempt at a step has its own, so that a delayed write cannot
	// reach another twin.
	Reservation uuid.UUID `json:",omitzero"`
}

// SnapshotMove takes a system snapshot of the source, and makes it the goal of the round. Writer is as in
// CreateSnapshot.
type SnapshotMove struct {
	MoveRun
	Time   uint64
	UUID   uuid.UUID
	Writer chunk.Token
}

// AdvanceMove starts the next step of a round, or a new attempt at the current one. It fails with
// Occupied while the target is attached. Its value is the Move.
type AdvanceMove struct {
	MoveRun
	Done uuid.UUID // the reservation of the step that the mover has completed, if any
	Next uuid.UUID // for the next reservation

	Damage *MoveDamage `json:",omitempty" since:"9,drop"` // starts a repair, unless one is running
}

// RenewMove records that the mover is running, and how far its step has come.
type RenewMove struct {
	MoveRun
	Reservation uuid.UUID // of the step
	Offset      uint64

	Time     uint64       `json:",omitempty" since:"9,drop"` // microseconds since the epoch
	Progress MoveProgress `json:",omitzero" since:"9,drop"`
}

func (c SnapshotMove) apply(s *State) (any, error) {
	v, err := s.MoveSource(c.MoveRun)
	if err := cmp.Or(checkUUID(c.UUID), err); err != nil {
		return nil, err
	}
	if n, ok := load[Snapshot](s, c.UUID[:]); ok && n.Volume == v.ID {
		return nil, nil
	}
	name, err := s.nameMoveSnapshot(v, c.UUID)
	if err := cmp.Or(err, s.checkWriter(v, c.Writer)); err != nil {
		return nil, err
	}
	v.Move.Goal = v.Seq
	s.freeze(v, Snapshot{UUID: c.UUID, Name: name, Time: c.Time, MadeBy: ByMove})
	s.pruneMoveSnapshots(v.ID)
	return nil, nil
}

// nameMoveSnapshot returns the name for a snapshot of the mover, or an error if v cannot get one.
func (s *State) nameMoveSnapshot(v Volume, id uuid.UUID) (string, error) {
	name := movePrefix + id.String()
	if s.find(bySnapshot, number(v.ID), name) != nil {
		return "", refuse(Exists, "%s already has a snapshot %s", v.Path, name)
	}
	return name, s.canFreeze(v, id, ByMove)
}

// needs reports whether the mover works on the snapshot at seq, will do so, or will use it as a base.
func (m *Move) needs(seq chunk.Seq) bool {
	return m != nil && (seq == m.Step.Seq || seq == m.Goal || seq == m.Copied || m.Repair != nil && seq == m.Repair.Resume.Seq)
}

// keepForMove gives the mover a snapshot of its own in place of n, which is about to be deleted. Each
// backup deletes the snapshot of the previous one, so a long copy would otherwise start over again and again.
func (s *State) keepForMove(n Snapshot) {
	v := s.volume(n.Volume)
	if n.MadeBy == ByMove || n.Status == SnapshotError || !v.Move.needs(n.Seq) {
		return
	}
	id := uuid.NewSHA1(v.Move.Mover, n.UUID[:])
	name, err := s.nameMoveSnapshot(v, id)
	if err != nil {
		return // the mover falls back to an older base
	}
	n.UUID, n.Name, n.MadeBy, n.Condemned = id, name, ByMove, 0
	n.clearAttributes()
	put(s, n)
}

// pruneMoveSnapshots deletes the mover's snapshots that it no longer needs. One that a user has cloned,
// reserved or held expires like an undo snapshot instead.
func (s *State) pruneMoveSnapshots(id chunk.VolumeID) {
	var named []uuid.UUID
	s.scan(bySnapshot, number(id), movePrefix, func(name, value []byte) bool {
		if !bytes.HasPrefix(name, []byte(movePrefix)) {
			return false
		}
		named = append(named, uuid.UUID(value))
		return true
	})
	m := s.volume(id).Move
	for _, own := range named {
		switch n := s.snapshot(own); {
		case n.MadeBy != ByMove, n.Status != SnapshotDone, m.needs(n.Seq):
		case s.unclaimed(n):
			s.deleteSnapshot(n)
		default:
			n.Until = s.Clock() + undoRetry
			put(s, n)
		}
	}
}

// A snapshotRef identifies a snapshot without the cost of decoding its record.
type snapshotRef struct {
	seq chunk.Seq
	id  uuid.UUID
}

// liveSnapshots returns the user and system snapshots of v that are not deleted, oldest first.
func (s *State) liveSnapshots(v Volume) (refs []snapshotRef) {
	deleted := make(map[uuid.UUID]bool)
	for _, id := range s.uuids(byDeletion, number(v.ID)) {
		deleted[id] = true
	}
	for _, group := range []string{visible(v.ID), made(v.ID)} {
		s.scan(bySeq, group, "", func(key, id []byte) bool {
			if !deleted[uuid.UUID(id)] {
				refs = append(refs, snapshotRef{chunk.Seq(fromNumber(key)), uuid.UUID(id)})
			}
			return true
		})
	}
	slices.SortFunc(refs, func(a, b snapshotRef) int { return cmp.Compare(a.seq, b.seq) })
	return refs
}

// nextStep returns the next step of the round and its snapshot, or false if the round is complete.
func (s *State) nextStep(v Volume) (MoveStep, Snapshot, bool) {
	m, live := v.Move, s.liveSnapshots(v)
	if i := slices.IndexFunc(live, func(r snapshotRef) bool { return r.seq == m.Step.Seq }); i >= 0 {
		return m.Step, s.snapshot(live[i].id), true
	}
	live = slices.DeleteFunc(live, func(r snapshotRef) bool { return r.seq > m.Goal })
	if i := slices.IndexFunc(live, func(r snapshotRef) bool { return r.seq > m.Copied }); i >= 0 {
		return MoveStep{Seq: live[i].seq}, s.snapshot(live[i].id), true
	}
	for len(live) > 0 {
		tip := s.snapshot(live[len(live)-1].id)
		branch := tip.Lineage[len(tip.Lineage)-1] // since its last rollback
		if !slices.ContainsFunc(m.Compared, func(seq chunk.Seq) bool { return branch.From <= seq && seq <= branch.To }) {
			return MoveStep{Seq: tip.Seq, Compare: true}, tip, true
		}
		live = slices.DeleteFunc(live, func(r snapshotRef) bool { return tip.Lineage.Sees(r.seq) })
	}
	return MoveStep{}, Snapshot{}, false
}

func (c AdvanceMove) apply(s *State) (any, error) {
	v, err := s.MoveSource(c.MoveRun)
	if err := cmp.Or(checkUUID(c.Next), err); err != nil {
		return nil, err
	}
	if v.Move.Step.Reservation == c.Next {
		return *v.Move, nil
	}
	if len(s.Holders(c.Target)) > 0 {
		return nil, refuse(Occupied, "the copy of %s is still open", v.Path)
	}
	m := v.Move
	done := c.Done != uuid.Nil && c.Done == m.Step.Reservation
	s.endStep(m)
	if done {
		m.completeStep()
	}
	m.beginRepair(c.Damage)
	step, n, ok := s.continueMove(v)
	if ok {
		step.Snapshot, step.Reservation = n.UUID, c.Next
		target := s.volume(c.Target)
		target.Seq, target.Lineage, target.Size = n.Seq, n.Lineage, max(target.Size, n.Size)
		put(s, target)
		put(s, Reservation{UUID: c.Next, Volume: c.Target, ReadOnly: step.Compare, User: Root, Purpose: movePurpose})
	}
	m.Step = step
	put(s, v)
	s.pruneMoveSnapshots(v.ID)
	return *m, nil
}

func (m *Move) completeStep() {
	switch {
	case m.Repair != nil:
		m.Repair.complete(m.Step)
	case m.Step.Compare:
		m.Compared = append(m.Compared, m.Step.Seq)
	default:
		m.Copied = m.Step.Seq
	}
	m.Step = MoveStep{}
}

// endStep ends the current attempt at a step. The leader then ends its attachment.
func (s *State) endStep(m *Move) {
	remove(s, Reservation{UUID: m.Step.Reservation})
	m.Step.Reservation = uuid.Nil
}

func (c RenewMove) apply(s *State) (any, error) {
	v, err := s.MoveSource(c.MoveRun)
	if err != nil {
		return nil, err
	}
	v.Move.Renewed = s.Clock()
	v.Move.Job.renew(c.Time, c.Progress)
	if step := &v.Move.Step; c.Reservation != uuid.Nil && c.Reservation == step.Reservation {
		step.Offset = max(step.Offset, c.Offset)
	}
	put(s, v)
	return nil, nil
}

// MoveViews are the views of a step. The snapshot can differ from its twin only where one of them
// differs from its base. The twin does if it sees the copy, complete or not, of a snapshot that was deleted.
type MoveViews struct {
	Snapshot, Twin Content

	// The bases are the newest live ancestor of the snapshot, and its twin. They are zero if there is
	// none, and for a comparison, which must not rely on changed ranges.
	Base, TwinBase Content

	// Repair has the ranges of a step of a repair, which needs no diff. If that step clears a layer, only
	// Twin.Volume is set besides.
	Repair []ByteRange
}

// MoveViews returns the views of the step that has a reservation. It fails with InvalidSnapshot if the
// mover must request another step.
func (s *State) MoveViews(run MoveRun, reservation uuid.UUID) (views MoveViews, err error) {
	v, err := s.MoveSource(run)
	if err != nil {
		return views, err
	}
	step, live := v.Move.Step, s.liveSnapshots(v)
	i := slices.IndexFunc(live, func(r snapshotRef) bool { return r.seq == step.Seq })
	if i < 0 && !step.Clear || step.Reservation != reservation {
		return views, refuse(InvalidSnapshot, "the step of the move of %s has ended, or its snapshot was deleted", v.Path)
	}
	if v.Move.Repair != nil {
		views.Repair = v.Move.Repair.Ranges
	}
	if step.Clear {
		views.Twin.Volume = s.volume(run.Target)
		return views, nil
	}
	// Neither view predates a loss in the sense of Content, because the mover has read it after the last one.
	pair := func(n Snapshot) (original, twin Content) {
		original = Content{Volume: v, Snapshot: n.UUID, View: s.snapshotView(n)}
		twin = Content{Volume: s.volume(run.Target), View: chunk.NewView(run.Target, n.Lineage, nil)}
		original.Volume.Size, twin.Volume.Size = n.Size, n.Size
		return original, twin
	}
	n := s.snapshot(live[i].id)
	views.Snapshot, views.Twin = pair(n)
	for _, older := range slices.Backward(live[:i]) {
		if !step.Compare && n.Lineage.Sees(older.seq) {
			views.Base, views.TwinBase = pair(s.snapshot(older.id))
			break
		}
	}
	return views, nil
}
