package fsm

import (
	"cmp"
	"errors"
	"slices"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A program sends its next request as soon as the previous step has returned. By then, a snapshot that it has
// deleted may not be purged yet, and the gateway may not have reported its disconnect. The leader waits for such
// obstacles. Another volume can take the path meanwhile, so the command is first bound to its volume.

// An Obstacle is a reason to refuse a command that may end by itself.
type Obstacle struct {
	Path    string       // of a volume that has the obstacle; empty if there is no obstacle
	Cleanup bool         // the cluster has not yet removed deleted snapshots or expired copies
	Clients []Attachment // plain NBD clients, which may just have disconnected
}

// Exists reports whether o obstructs a command.
func (o Obstacle) Exists() bool { return o.Path != "" }

// and returns the obstacle of a command that has both o and other.
func (o Obstacle) and(other Obstacle) Obstacle {
	return Obstacle{Path: cmp.Or(o.Path, other.Path), Cleanup: o.Cleanup || other.Cleanup, Clients: append(o.Clients, other.Clients...)}
}

// Obstructed is like [State.ObstacleTo], but reports only whether there is an obstacle.
func (s *State) Obstructed(c Command) (bound Command, obstructed bool) {
	bound, obstacle := s.ObstacleTo(c)
	return bound, obstacle.Exists()
}

// ObstacleTo returns the obstacle for which c would be refused now. If there is one, it also returns c in a form
// that rejects any other volume than the one that c names now.
func (s *State) ObstacleTo(c Command) (bound Command, obstacle Obstacle) {
	if s.Format() < 11 {
		return c, obstacle
	}

	switch c := c.(type) {
	case Delete:
		if v, ok := s.bind(c.User, c.Path, &c.Volume); ok {
			obstacle = s.obstacleToDeletion(c, v)
		}
		return c, obstacle
	case ResetClone:
		if v, err := c.target(s); err == nil {
			obstacle = s.obstacleToDeletion(c.deletion(), v)
		}
		return c, obstacle
	case CreateSnapshot:
		if v, ok := s.bind(c.User, c.Path, &c.Volume); ok {
			obstacle = s.obstacleToSnapshot(v, c.Name, c.MadeBy)
		}
		return c, obstacle
	case CreateSnapshots:
		c.Members = slices.Clone(c.Members)
		for i, m := range c.Members {
			v, ok := s.bind(c.User, m.Path, &c.Members[i].Volume)
			if !ok {
				return c, Obstacle{}
			}
			obstacle = obstacle.and(s.obstacleToSnapshot(v, m.Name, c.MadeBy))
		}
		return c, obstacle
	case Recover:
		obstacle = s.closingAt(c.User, s.recoveredPath(c), &c.Volume)
		return c, obstacle
	case RecoverGroup:
		if v, ok := s.bind(c.User, c.Path, &c.Volume); ok {
			for _, member := range s.Members(v) {
				obstacle = obstacle.and(s.closingClients(member))
			}
		}
		return c, obstacle
	case BeginDraft: // it needs no binding, because a job wants the images at its path, whichever volume has them
		return c, s.closingAt(c.User, c.Path, new(chunk.VolumeID))
	case ConvertToImages:
		obstacle = s.closingAt(c.User, c.Path, &c.Volume)
		return c, obstacle
	case ConvertFromImages:
		obstacle = s.closingAt(c.User, c.Path, &c.Volume)
		return c, obstacle
	case DeleteSnapshot:
		if n, ok, _ := s.named(c); ok {
			obstacle = s.obstacleToSnapshotDeletion(c, n)
			c.UUID = n.UUID
		}
		return c, obstacle
	}
	return c, obstacle
}

// recoveredPath returns the path of the volume that c rolls back, or "" if c names no existing snapshot.
func (s *State) recoveredPath(c Recover) string {
	if path := cmp.Or(c.Path, c.Destination); path != "" {
		return path
	}
	n, _ := s.recoverable(c)
	return n.Path
}

// UnboundError returns the error of c, given that of the bound form that [State.ObstacleTo] has returned for it.
//
// A caller that has named only a path does not expect the error for a replaced volume. The path was vacant before
// the other volume took it, and the caller was already waiting then. So it gets the result of that moment, which
// keeps the API linearizable.
func UnboundError(c Command, err error) error {
	if selectsVolume(c) {
		return err
	}
	return errorByPath(c, err)
}

// errorByPath is UnboundError for a caller that has named only a path.
func errorByPath(c Command, err error) error {
	refusal, refused := errors.AsType[*Error](err)
	replaced := refused && refusal.replaced != ""
	if !replaced {
		return err
	}

	if _, deletes := c.(Delete); deletes {
		return nil
	}
	return refuse(NotExist, "%s was deleted or renamed while the request waited, and the path has a new entry", refusal.replaced)
}

// bind returns the volume at path, and stores its first ID in expected. It fails if expected names another one.
func (s *State) bind(user, path string, expected *chunk.VolumeID) (v Volume, ok bool) {
	v, err := s.expectedVolume(user, path, *expected)
	if err != nil {
		return v, false
	}
	*expected = v.FirstID()
	return v, true
}

// expectedVolume is liveVolume for a command that may be bound to the volume with a first ID.
func (s *State) expectedVolume(user, path string, first chunk.VolumeID) (Volume, error) {
	v, err := s.liveVolume(user, path)
	if err != nil {
		return v, err
	}
	return v, v.checkExpected(first)
}

// checkExpected returns an error if first is set, and is not the first ID of v.
func (v Volume) checkExpected(first chunk.VolumeID) error {
	if first != 0 && first != v.FirstID() {
		return errReplaced(v.Path)
	}
	return nil
}

func errReplaced(path string) error {
	refusal := refuse(BadStatus, "%s is no longer the volume that was selected: check it, and select it again", path)
	refusal.replaced = path
	return refusal
}

// closingClients returns the plain NBD clients of v, if only they keep it from being idle. The leader cannot know whether
// such a client has just disconnected. A disk keeps its reservation after that, so it is a lasting obstacle.
func (s *State) closingClients(v Volume) Obstacle {
	clients := s.Holders(v.ID)
	if len(clients) == 0 {
		return Obstacle{}
	}

	lasting := cmp.Or(v.checkNotFlattening(), s.checkUnreserved(v, false))
	if lasting != nil {
		return Obstacle{}
	}
	return Obstacle{Path: v.Path, Clients: clients}
}

// closingAt is closingClients for the volume at a path. It binds the command like bind.
func (s *State) closingAt(user, path string, expected *chunk.VolumeID) Obstacle {
	v, ok := s.bind(user, path, expected)
	if !ok {
		return Obstacle{}
	}
	return s.closingClients(v)
}

// obstacleToSnapshot returns an obstacle if a deleted snapshot of v still has the name, or still counts toward the limit.
func (s *State) obstacleToSnapshot(v Volume, name string, by Maker) Obstacle {
	var awaitsPurge bool
	if id := s.find(bySnapshot, number(v.ID), name); id != nil {
		awaitsPurge = s.snapshot(uuid.UUID(id)).Status == SnapshotDeleting
	} else {
		awaitsPurge = by == ByUser && s.purgeEndsSnapshotLimit(v)
	}

	if !awaitsPurge {
		return Obstacle{}
	}
	return Obstacle{Path: v.Path, Cleanup: true}
}

// purgeEndsSnapshotLimit reports whether v is at its limit of user snapshots only because deleted ones still count.
func (s *State) purgeEndsSnapshotLimit(v Volume) bool {
	deleted := s.uuids(byDeletion, number(v.ID))
	if len(deleted) == 0 {
		return false
	}

	counted, _ := s.countSnapshots(v)
	limit := s.Settings().SnapshotLimit
	if counted < limit {
		return false
	}

	for _, id := range deleted {
		if indexed[Snapshot](s, id[:]).MadeBy == ByUser {
			counted--
		}
	}
	return counted < limit
}

// obstacleToDeletion returns the deleted snapshots or the plain NBD clients that keep v from being deleted.
func (s *State) obstacleToDeletion(c Delete, v Volume) Obstacle {
	if c.includesImages(v) {
		return s.remainsOfJob(v)
	}
	if c.Deferred { // snapshots and clones do not refuse it
		return s.closingClients(v)
	}

	if snapshots := s.count(bySeq, visible(v.ID)); snapshots > 0 {
		live := func(id uuid.UUID) bool { return indexed[Snapshot](s, id[:]).Status != SnapshotDeleting }
		if slices.ContainsFunc(s.uuids(bySeq, visible(v.ID)), live) {
			return Obstacle{}
		}
		return Obstacle{Path: v.Path, Cleanup: true, Clients: s.Holders(v.ID)}
	}

	refusal, refused := s.checkDiscard(v).(*Error)
	onlyAttached := refused && refusal.Kind == Occupied && !v.Flattening
	if !onlyAttached {
		return Obstacle{}
	}
	return Obstacle{Path: v.Path, Clients: s.AttachmentsOf(v.ID)}
}

// obstacleToSnapshotDeletion returns the clients for which c must wait before it deletes n.
func (s *State) obstacleToSnapshotDeletion(c DeleteSnapshot, n Snapshot) Obstacle {
	// The draft of an image volume may have ended, but still have its writer. The deletion of the last image would
	// succeed, but the head can keep its content only once that writer is fenced.
	if v := s.volume(n.Volume); s.withdrawsImage(n) {
		writers := s.closingClients(v)
		if writers.Exists() && len(s.userSnapshots(v)) == 1 {
			return writers
		}
	}

	if !c.hides(s, n) || c.overtakesBackup(s, n) {
		return Obstacle{}
	}
	_, reserved := s.snapshotReserved(n)
	readers := s.readersOf(n.UUID)
	blocked := len(readers) > 0 && !s.onlyDownloaded(n.UUID)
	if reserved || !blocked {
		return Obstacle{}
	}
	return Obstacle{Path: n.Path, Clients: slices.DeleteFunc(readers, Attachment.isDownload)}
}

// remainsOfJob returns what a finished job has left that keeps the image volume v from being deleted with its
// images: a client without a reservation, or private copies that have expired.
func (s *State) remainsOfJob(v Volume) Obstacle {
	refusal, refused := s.checkDiscardWithImages(v).(*Error)

	switch {
	case !refused:
	case refusal.Kind == Occupied && !v.Flattening:
		return Obstacle{Path: v.Path, Clients: s.AttachmentsOf(v.ID)}
	case refusal.Kind == UnderSnapshot && s.hasOnlyExpiredCopies(v):
		return Obstacle{Path: v.Path, Cleanup: true, Clients: s.Holders(v.ID)}
	}
	return Obstacle{}
}

// hasOnlyExpiredCopies reports whether all dependents of v are private copies that the next Ticks will delete.
func (s *State) hasOnlyExpiredCopies(v Volume) bool {
	for id := range s.dependents(v) {
		clone := s.volume(id)
		expired := clone.Expiry.Private && clone.Expiry.At <= s.Clock()
		if !expired || s.checkExpiry(clone) != nil {
			return false
		}
	}
	return true
}
