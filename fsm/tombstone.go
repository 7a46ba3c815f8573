package fsm

import (
	"cmp"
	"slices"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/quote"
)

// Metadata from before a swap refers to the old volume, and shows the new one as a target or not at all. To
// survive a restore of such metadata, a move leaves tombstones in the stores (see chunk.Tombstone):
//
//   - No client can attach the new volume until a copyset of the old range has a tombstone. So either
//     the old volume is still current, or its chunkservers report that it is not.
//   - A copyset of the new range gets one too, because the operator may delete the old pool.
//   - Each copyset gets one before it purges the old volume, and then rejects its reads.
//
// A live volume for which a chunkserver reports a tombstone is superseded. It cannot be used until
// AdoptMove replaces it with its successor.

// FinishMove records that the tombstones of a swap are stored.
type FinishMove struct {
	Volume chunk.VolumeID
}

// RecordTombstones marks the volumes that have moved in a history that a restore has lost.
type RecordTombstones struct {
	Tombstones []chunk.Tombstone
}

// AdoptMove replaces a superseded volume with its successor. If the successor's range is unknown (see
// [Unused]), the command adds it to Pool. It does nothing to a volume that is not superseded.
type AdoptMove struct {
	Path string
	Pool string
}

// Swapped returns up to limit IDs of volumes that await FinishMove, starting at from.
func (s *State) Swapped(from chunk.VolumeID, limit int) []chunk.VolumeID {
	return s.idsFrom(byMove, swapped, from, limit)
}

func (c FinishMove) apply(s *State) (any, error) {
	if v, _ := s.VolumeByID(c.Volume); v.Replaces != 0 {
		v.Replaces = 0
		put(s, v)
	}
	return nil, nil
}

// Superseded reports whether the data of v is in another volume.
func (v Volume) Superseded() bool { return v.Tombstone != chunk.Tombstone{} }

// checkCurrent returns an error if v is superseded or unverified.
func (v Volume) checkCurrent() error {
	if !v.Superseded() {
		return v.checkVerified()
	}
	return refuse(BadStatus, "%s was moved after the metadata backup from which the cluster was restored: run localsnap volume move %s --adopt", v.Path, quote.Argument(v.Path))
}

// checkInPlace returns an error if a move keeps clients from attaching the head of v. Disks wait for its end.
func (v Volume) checkInPlace() error {
	if v.Superseded() {
		return refuse(Reserved, "%v", v.checkCurrent())
	}
	if v.Replaces != 0 {
		return refuse(Reserved, "the move of %s is not yet recorded on the drives of both pools: retry, or run localsnap doctor", v.Path)
	}
	return v.checkVerified()
}

// checkReported returns an error while a chunkserver may still report a tombstone of v.
func (s *State) checkReported(v Volume) error {
	unreported := slices.ContainsFunc(s.Chunkservers(), func(cs Chunkserver) bool { return cs.Unreported })
	if unreported || !v.Superseded() && s.checkLocated(v) != nil {
		return refuse(BadStatus, "the cluster was restored, and not all drives have reported whether %s has moved: run localsnap doctor to list them", v.Path)
	}
	return nil
}

// Supersedes reports whether t names a newer successor of a live volume than the state knows.
func (s *State) Supersedes(t chunk.Tombstone) bool {
	v, err := s.VolumeByFirstID(t.Volume)
	return err == nil && !v.Purging && !v.IsTarget() && t.Successor > max(v.ID, v.Tombstone.Successor)
}

func (c RecordTombstones) apply(s *State) (any, error) {
	for _, t := range c.Tombstones {
		if t.Range.Count < 1 || t.Range.Count > maxCopysets || t.Range.End() > maxCopysets {
			return nil, refuse(InvalidArgument, "the tombstone of volume %d has the invalid range %v", t.Volume, t.Range)
		}
	}
	for _, t := range c.Tombstones {
		if s.Supersedes(t) {
			v, _ := s.VolumeByFirstID(t.Volume)
			v.Tombstone = t
			put(s, v)
			s.reserveUnknown(t.Range.End())
		}
	}
	return nil, nil
}

// checkAdopted returns an error if a superseded volume has its data in copysets that match.
func (s *State) checkAdopted(match func(chunk.CopysetID) bool) error {
	for _, v := range s.Moving() {
		if v.Superseded() && match(v.Tombstone.Range.First) {
			return v.checkCurrent()
		}
	}
	return nil
}

// isUnknown reports whether a copyset is unknown; see [Unused].
func (s *State) isUnknown(id chunk.CopysetID) bool {
	return slices.ContainsFunc(s.Unused(), func(u Unused) bool { return u.Epoch == 0 && u.Range.Contains(id) })
}

// CheckAdoptionIsSafe refuses the adoption of v while it would stop a server of version 0.14.0.
func (s *State) CheckAdoptionIsSafe(v Volume) error {
	if r, reserved := s.reserved(v.ID, frozen); reserved && s.MayHaveOlderServers() {
		return refuse(Reserved, "snapshot %s of %s is reserved for %s: delete that reservation, or finish the upgrade first", r.Name, v.Path, r)
	}
	return nil
}

func (c AdoptMove) apply(s *State) (any, error) {
	v, err := s.Volume(Root, c.Path)
	if err != nil || !v.Superseded() {
		return nil, err
	}
	if err := s.checkReported(v); err != nil {
		return nil, err
	}
	t := v.Tombstone
	if s.isUnknown(t.Range.First) {
		if err := c.adoptRange(s, t.Range); err != nil {
			return nil, err
		}
	}
	p, err := s.PoolOf(t.Range.First)
	if err != nil || !slices.Contains(p.Ranges, t.Range) {
		return nil, refuse(BadStatus, "%s was moved to a pool that has been deleted: delete the volume, and restore it from a backup", v.Path)
	}
	to := Volume{ID: t.Successor, Pool: p.Name}
	if t.Range != s.FirstRange() {
		to.Range = t.Range
	}
	s.isolate(v)
	s.replace(s.volume(v.ID), to)
	s.reviveSuccessor(s.volume(to.ID))
	return nil, nil
}

// adoptRange adds an unknown range to the pool. Its copysets then seek their replicas on all chunkservers.
func (c AdoptMove) adoptRange(s *State, r chunk.CopysetRange) error {
	p, err := s.pool(c.Pool)
	if err != nil {
		return refuse(NotExist, "the metadata does not know the pool to which %s was moved: name it with --pool, after creating it again if it is missing", c.Path)
	}
	var unused []Unused
	for _, u := range s.Unused() {
		if end := min(u.Range.End(), r.First); u.Range.First < end {
			unused = append(unused, Unused{chunk.CopysetRange{First: u.Range.First, Count: int(end - u.Range.First)}, u.Epoch})
		}
		if first := max(u.Range.First, r.End()); first < u.Range.End() {
			unused = append(unused, Unused{chunk.CopysetRange{First: first, Count: int(u.Range.End() - first)}, u.Epoch})
		}
	}
	s.setUnused(unused)

	p.Added = append(slices.Clip(p.Added), r)
	slices.SortFunc(p.Added, func(a, b chunk.CopysetRange) int { return cmp.Compare(a.First, b.First) })
	p.Restored, p.Lost, p.Holders = true, false, nil
	for _, cs := range s.Chunkservers() {
		cs.Awaited = true
		put(s, cs)
		p.Holders = append(p.Holders, cs.ID)
	}
	p.Awaited = len(p.Holders)
	put(s, p)
	for id := r.First; id < r.End(); id++ {
		put(s, copyset{Pool: p.Name, Copyset: chunk.Copyset{ID: id, Epoch: chunk.Epoch(s.Revived())}})
	}
	s.setMeta(metaUsesPools, 1)
	return nil
}

// isolate ends the attachments, the clones' dependencies and the move of a superseded volume. All had ended
// in the lost history, or the swap would have been refused.
func (s *State) isolate(v Volume) {
	attachments := s.AttachmentsOf(v.ID)
	if v.Move != nil && v.Move.Target == v.Tombstone.Successor {
		attachments = append(attachments, s.Holders(v.Move.Target)...)
		s.endStep(v.Move)
	} else {
		s.endMove(v)
	}
	for _, a := range attachments {
		remove(s, a)
		s.release(a.Snapshot)
	}
	for _, id := range slices.Collect(s.dependents(v)) {
		clone := s.volume(id)
		parent := clone.Parent
		clone.dropParent()
		put(s, clone)
		s.restage(clone)
		s.erode(id)
		s.leaveParent(parent)
	}
}

// reviveSuccessor does for an adopted volume what the restore has done for the volumes that it knew.
func (s *State) reviveSuccessor(v Volume) {
	v.Replaces = 0            // its tombstones exist, and the old pool may not
	v.Loss.Unreadable = false // an unreadable volume cannot move, so that loss came later, in the old range
	v.Unverified = s.StoresLiveness()
	put(s, v)
	lossOf := func(id chunk.CopysetID) chunk.Loss {
		set, _ := s.copyset(v.Pool, id)
		return set.Loss
	}
	if size := s.largestSize(v); s.reaches(v, size, func(id chunk.CopysetID) bool { return lossOf(id) != chunk.Loss{} }) {
		fence := s.next(counterAttachment)
		s.markLoss(v, fence, s.reaches(v, size, func(id chunk.CopysetID) bool { return v.ID <= lossOf(id).Volume }))
		s.endReservations(fence)
	}
	writable := v.Trash == nil && !v.ReadOnly
	if writable && s.vacateForPlaceholder(v.ID) {
		put(s, s.newPlaceholder(v.ID))
	}
	s.erode(v.ID)
}
