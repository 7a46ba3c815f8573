package fsm

import (
	"cmp"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A volume never leaves its range of copysets. A move therefore copies the volume, the source, to a
// hidden volume in another range, the target, and then swaps the two. A client, the mover, copies the data.
// It runs on a node or in a command (movejob.go):
//
//	BeginMove      creates the target, or replaces the mover of an unfinished move
//	SnapshotMove   starts a round, which ends with the snapshot that it takes
//	AdvanceMove    completes a step of the round and starts the next (movestep.go)
//	SwapMove       replaces the source with the target (moveswap.go)
//	FinishMove     admits clients again, once the leader has stored a tombstone (tombstone.go)
//
// The mover writes each snapshot at the snapshot's own sequence number. The twin of a snapshot, its
// copy, is thus the view of the target that has the same lineage, and needs no record. Metadata from before
// the move describes the target too, which lets a restored cluster adopt it.
//
// # Invariants
//
//   - Until the swap, no client but the mover depends on the target.
//   - Each live snapshot up to Move.Copied equals its twin, except during a repair (moverepair.go).
//   - A target has no path and no snapshots, and counts toward no total or quota.
//   - A target is not purged while the move lasts, because its future views are unknown.
//   - Only AdvanceMove changes the view of a target, and only while the target has no attachment.

// Move is the state of a volume's unfinished move.
type Move struct {
	Target  chunk.VolumeID
	Mover   uuid.UUID // the run that may continue the move
	Renewed uint64    // the cluster clock at the mover's last BeginMove or RenewMove

	// The copy is void if one of these changes.
	Loss    VolumeLoss `json:",omitzero"`  // of the source
	Revived uint64     `json:",omitempty"` // see State.Revived

	Goal     chunk.Seq   // the last snapshot of this round
	Copied   chunk.Seq   // the last snapshot that has a twin
	Compared []chunk.Seq `json:",omitempty"` // the snapshots that were compared with their twins
	Step     MoveStep    `json:",omitzero"`
	Repair   *MoveRepair `json:",omitempty"`

	Job MoveJob `json:",omitzero"`
}

// MoveRun identifies one run of a mover.
type MoveRun struct {
	Target chunk.VolumeID
	Mover  uuid.UUID
}

// BeginMove starts to move a volume to the newest range of a pool. If that move is unfinished, the
// command fences the previous mover. It discards a copy that a loss or a restore has made void. Its value is the
// Volume, which has no Move if it is in that range already.
type BeginMove struct {
	Path  string
	Pool  string
	Mover uuid.UUID

	// See MoveJob. With ByNodes, the command leaves a move alone that the nodes run already.
	ByNodes bool   `json:",omitempty" since:"9,drop"`
	Fill    bool   `json:",omitempty" since:"9,drop"`
	Total   uint64 `json:",omitempty" since:"9,drop"`
	Time    uint64 `json:",omitempty" since:"9,drop"` // microseconds since the epoch
}

// CancelMove ends the move of a volume, if it has one, and deletes the target.
type CancelMove struct {
	Path string
}

// FirstID returns the ID with which the volume was created. Clients know the volume by it.
func (v Volume) FirstID() chunk.VolumeID { return cmp.Or(v.First, v.ID) }

// IsTarget reports whether v is the hidden target of a move.
func (v Volume) IsTarget() bool { return v.TargetOf != 0 }

// VolumeByFirstID returns the volume that was created with an ID, wherever it has moved since.
func (s *State) VolumeByFirstID(id chunk.VolumeID) (Volume, error) {
	if current := s.find(byFirstID, "", number(id)); current != nil {
		return s.volume(chunk.VolumeID(fromNumber(current))), nil
	}
	return s.VolumeByID(id)
}

// Groups of the index byMove.
const (
	moving  = "m"
	swapped = "s"
)

func (v Volume) moveEntries() (entries []indexEntry) {
	if v.Purging {
		return nil
	}
	if v.First != 0 {
		entries = append(entries, indexEntry{byFirstID, "", number(v.First), number(v.ID)})
	}
	if v.Move != nil || v.Superseded() {
		entries = append(entries, indexEntry{byMove, moving, number(v.ID), ""})
	}
	if v.Move != nil {
		entries = append(entries, v.Move.jobEntries(v.ID)...)
	}
	if v.Replaces != 0 {
		entries = append(entries, indexEntry{byMove, swapped, number(v.ID), ""})
	}
	return entries
}

// Moving returns the volumes that have an unfinished move or are superseded.
func (s *State) Moving() (volumes []Volume) {
	for _, id := range s.ids(byMove, moving) {
		volumes = append(volumes, s.volume(id))
	}
	return volumes
}

// Check returns the volume of c, and whether c would create a target. It returns the error that c
// would return.
func (c BeginMove) Check(s *State) (v Volume, creates bool, err error) {
	if s.Format() < 8 || s.Format() < 9 && c.ByNodes {
		return v, false, errNotUpgraded
	}
	v, err = s.liveVolume(Root, c.Path)
	if err := cmp.Or(checkUUID(c.Mover), err, s.checkPool(c.Pool)); err != nil {
		return v, false, err
	}
	if err := cmp.Or(s.checkReported(v), v.checkReadable(), v.checkHead()); err != nil {
		return v, false, err
	}
	if v.Move == nil {
		if v.Pool == c.Pool && v.Range == s.rangeForNew(c.Pool) {
			return v, false, nil
		}
		return v, true, s.canStartCopy(v)
	}
	if pool := s.volume(v.Move.Target).Pool; pool != c.Pool {
		return v, false, refuse(BadStatus, "%s has an unfinished move to pool %s: finish or cancel that first", v.Path, pool)
	}

	if restarts := s.checkCopy(v) != nil; restarts {
		return v, true, s.canStartCopy(v)
	}
	return v, false, s.checkMovable(v)
}

// canStartCopy returns an error if a move cannot start to copy v to a new target.
func (s *State) canStartCopy(v Volume) error {
	return cmp.Or(v.checkNotLocal("move"), s.checkMovable(v), s.canResetForMove(v), s.checkSnapshotsConfirmed(v))
}

func (c BeginMove) apply(s *State) (any, error) {
	v, creates, err := c.Check(s)
	if err != nil {
		return nil, err
	}
	if creates {
		v = s.endMove(v)
		s.resetForMove(&v)
		id := chunk.VolumeID(s.next(counterFile))
		put(s, Volume{
			ID: id, TargetOf: v.ID, User: Root, Size: s.largestSize(v), Layout: v.Layout, Pool: c.Pool,
			Range: s.rangeForNew(c.Pool), Root: id, Seq: 1, Lineage: chunk.NewLineage(),
		})
		v.Move = &Move{Target: id, Loss: v.Loss, Revived: s.Revived()}
	}
	if v.Move == nil || v.Move.Mover == c.Mover || c.joins(s, v.Move) {
		return v, nil
	}
	v.Move.Job = c.job()
	s.replaceMover(v, c.Mover)
	writer, _ := s.Writer(v.ID)
	if r, ok := load[Reservation](s, writer.Reservation[:]); ok {
		s.recordClaim(r, Claim{Gateway: writer.Gateway, Session: writer.Session})
	}
	return v, nil
}

// replaceMover stores v with another mover, or with none, and ends the step of the previous one.
func (s *State) replaceMover(v Volume, mover uuid.UUID) {
	s.endStep(v.Move)
	v.Move.Mover, v.Move.Renewed = mover, s.Clock()
	put(s, v)
}

// checkMovable returns an error if v can neither start nor finish a move.
func (s *State) checkMovable(v Volume) error {
	writer, written := s.Writer(v.ID)
	switch {
	case v.Deleting:
		return refuse(BadStatus, "%s is deleted: restore it first", v.Path)
	case v.Restored.State == Standby:
		return refuse(BadStatus, "%s is a standby volume: it can move only after a failover", v.Path)
	case v.Mark != "" && !v.Image.On: // a move discards the marked content of an image volume
		return v.unfinished()
	case v.Flattening:
		return refuse(Occupied, "%s is being flattened: wait until that is done", v.Path)
	case v.Replaces != 0:
		return v.checkInPlace()
	case s.find(byPair, "", number(v.ID)) != nil:
		return refuse(Occupied, "%s is open on two machines: wait for the migration to end", v.Path)
	case written && writer.Gateway == UnknownGateway:
		return refuse(Occupied, "the cluster was restored, and is still fencing the writers of %s: retry in a few seconds", v.Path)
	case written && writer.Reservation == uuid.Nil:
		return refuse(Occupied, "%s is open in %s, which cannot pause: close it, or use localsnap attach or a reservation instead", v.Path, s.clientOf(writer))
	}
	if count := s.countDependents(v); count > 0 {
		return refuse(SnapshotInUse, "%s has clones that read from it (%s): flatten, move or permanently delete them", v.Path, s.nameDependents(v, count))
	}
	return nil
}

// checkCopy returns an error if the twins of v may no longer equal their snapshots.
func (s *State) checkCopy(v Volume) error {
	target := s.volume(v.Move.Target)
	switch {
	case v.Move.Revived != s.Revived():
		return refuse(BadStatus, "the metadata was restored during the move of %s, so the copy must start over", v.Path)
	case v.Loss != v.Move.Loss, target.Loss != VolumeLoss{}, s.checkGrowth(target, target.Size) != nil:
		return refuse(BadStatus, "a loss of data was accepted during the move of %s, so the copy must start over", v.Path)
	}
	return nil
}

// MoveSource returns the source of a move, or an error if the run must not continue.
func (s *State) MoveSource(run MoveRun) (Volume, error) {
	target, _ := s.VolumeByID(run.Target)
	v, ok := s.sourceOf(target)
	switch {
	case !ok:
		return Volume{}, refuse(NotExist, "another command has canceled or finished the move")
	case v.Move.Job.Stopped:
		return Volume{}, refuse(NotExist, "the move of %s was stopped", v.Path)
	case v.Move.Mover != run.Mover:
		return Volume{}, refuse(NotExist, "another command has taken over the move of %s", v.Path)
	case v.Trash != nil:
		return Volume{}, refuse(BadStatus, "%s was deleted during its move", v.Trash.Path)
	}
	return v, cmp.Or(v.checkReadable(), s.checkCopy(v))
}

// sourceOf returns the volume that is moving to target.
func (s *State) sourceOf(target Volume) (Volume, bool) {
	v, _ := s.VolumeByID(target.TargetOf)
	return v, v.Move != nil && v.Move.Target == target.ID
}

func (c CancelMove) apply(s *State) (any, error) {
	v, err := s.Volume(Root, c.Path)
	if err := cmp.Or(err, v.checkCurrent()); err != nil || v.Move == nil {
		return nil, err
	}
	if err := s.checkReported(v); err != nil {
		return nil, err
	}
	s.endMove(v)
	return nil, nil
}

// endMove deletes the target and the mover's snapshots, if v has a move. It returns the new record of v.
func (s *State) endMove(v Volume) Volume {
	m := v.Move
	if m == nil {
		return v
	}
	s.endStep(m)
	v.Move = nil
	put(s, v)
	s.purgeAbandoned(m.Target)
	s.pruneMoveSnapshots(v.ID)
	return s.volume(v.ID)
}

// purgeAbandoned starts to purge a volume if it is a target whose move has ended. While the mover can
// still write to it, that is left to Detach.
func (s *State) purgeAbandoned(id chunk.VolumeID) {
	target := s.volume(id)
	if !target.IsTarget() {
		return
	}
	if _, wanted := s.sourceOf(target); !wanted && len(s.Holders(id)) == 0 {
		target.TargetOf, target.Lineage = 0, chunk.NewLineage()
		s.startPurge(target)
	}
}

// move checks the invariants of this file for one volume.
func (c *checker) move(v Volume, snapshots snapshotCounts) {
	if v.Move != nil && (v.Purging || c.volume(v.Move.Target).TargetOf != v.ID) {
		c.fail("volume %d has a move, but is being purged or has no target", v.ID)
	}
	if v.Move == nil && snapshots.ofMover > 0 {
		c.fail("volume %d has a mover's snapshot, but no move", v.ID)
	}
	if !v.IsTarget() {
		return
	}
	if _, wanted := c.sourceOf(v); !wanted && len(c.Holders(v.ID)) == 0 {
		c.fail("volume %d is the target of no move", v.ID)
	}
	if v.Path != "" || v.Garbage != 0 || len(c.snapshotsOf(v)) > 0 {
		c.fail("volume %d is a target, but has a path, garbage or snapshots", v.ID)
	}
}
