package fsm

import (
	"cmp"
	"errors"
	"slices"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// A program sends its next request as soon as the previous step has returned. By then, a snapshot that it has
// deleted may not be purged yet, and the gateway may not have reported its disconnect. The leader waits briefly
// for such obstacles. Another volume can take the path meanwhile, so the command is first bound to its volume.

// Obstructed reports whether c would be refused now, for a reason that may end by itself within moments. If
// so, it also returns c in a form that rejects any other volume than the one that c names now.
func (s *State) Obstructed(c Command) (bound Command, obstructed bool) {
	if s.Format() < 11 {
		return c, false
	}

	switch c := c.(type) {
	case Delete:
		v, ok := s.bind(c.User, c.Path, &c.Volume)
		if ok && c.includesImages(v) {
			return c, s.jobMayBeEnding(v)
		}
		return c, ok && s.deletionObstructed(v, c.Deferred)
	case CreateSnapshot:
		v, ok := s.bind(c.User, c.Path, &c.Volume)
		return c, ok && s.nameBeingFreed(v, c.Name)
	case CreateSnapshots:
		c.Members = slices.Clone(c.Members)
		for i, m := range c.Members {
			v, ok := s.bind(c.User, m.Path, &c.Members[i].Volume)
			if !ok {
				return c, false
			}
			obstructed = obstructed || s.nameBeingFreed(v, m.Name)
		}
		return c, obstructed
	case Recover:
		v, ok := s.bind(c.User, cmp.Or(c.Path, c.Destination), &c.Volume)
		return c, ok && s.mayBeClosing(v)
	case RecoverGroup:
		v, ok := s.bind(c.User, c.Path, &c.Volume)
		return c, ok && slices.ContainsFunc(s.Members(v), s.mayBeClosing)
	case BeginDraft:
		return c, s.closingAt(c.User, c.Path)
	case ConvertToImages:
		return c, s.closingAt(c.User, c.Path)
	case ConvertFromImages:
		return c, s.closingAt(c.User, c.Path)
	case DeleteSnapshot:
		n, ok, _ := s.named(c)
		if ok && s.lastImageAwaitsFence(n) {
			c.UUID = n.UUID
			return c, true
		}
		if !ok || !c.hides(s, n) {
			return c, false
		}
		c.UUID = n.UUID
		return c, s.readerMayBeClosing(n) && !c.overtakesBackup(s, n)
	}
	return c, false
}

// UnboundError returns the error of c, given that of the bound form that [State.Obstructed] has returned for it.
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

// selectsVolume reports whether c names a volume by its ID, in addition to the path.
func selectsVolume(c Command) bool {
	switch c := c.(type) {
	case Delete:
		return c.Volume != 0
	case CreateSnapshot:
		return c.Volume != 0
	case Recover:
		return c.Volume != 0
	case RecoverGroup:
		return c.Volume != 0
	case CreateSnapshots:
		return slices.ContainsFunc(c.Members, func(m Member) bool { return m.Volume != 0 })
	}
	return false
}

// bind returns the volume at path, and stores its first ID in expected. It fails if expected names another one.
func (s *State) bind(user, path string, expected *chunk.VolumeID) (v Volume, ok bool) {
	v, err := s.liveVolume(user, path)
	if err != nil || v.checkExpected(*expected) != nil {
		return v, false
	}
	*expected = v.FirstID()
	return v, true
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

// mayBeClosing reports whether only plain NBD clients keep v from being idle. The leader cannot know whether
// such a client has just disconnected. A disk keeps its reservation after that, so it is a lasting obstacle.
func (s *State) mayBeClosing(v Volume) bool {
	return len(s.Holders(v.ID)) > 0 && v.checkNotFlattening() == nil && s.checkUnreserved(v, false) == nil
}

func (s *State) readerMayBeClosing(n Snapshot) bool {
	_, reserved := s.snapshotReserved(n)
	blocked := s.count(byReader, string(n.UUID[:])) > 0 && !s.onlyDownloaded(n.UUID)
	return blocked && !reserved
}

// nameBeingFreed reports whether a deleted snapshot of v still has a name.
func (s *State) nameBeingFreed(v Volume, name string) bool {
	id := s.find(bySnapshot, number(v.ID), name)
	return id != nil && s.snapshot(uuid.UUID(id)).Status == SnapshotDeleting
}

// deletionObstructed reports whether deleted snapshots or plain NBD clients keep v from being deleted.
func (s *State) deletionObstructed(v Volume, deferred bool) bool {
	if deferred { // snapshots and clones do not refuse it
		return s.mayBeClosing(v)
	}

	if snapshots := s.count(bySeq, visible(v.ID)); snapshots > 0 {
		live := func(id uuid.UUID) bool { return indexed[Snapshot](s, id[:]).Status == SnapshotDone }
		return !slices.ContainsFunc(s.uuids(bySeq, visible(v.ID)), live)
	}

	refusal, refused := s.checkDiscard(v).(*Error)
	return refused && refusal.Kind == Occupied && !v.Flattening
}

// closingAt is mayBeClosing for a command that needs no binding: it does no harm to another volume at its path.
func (s *State) closingAt(user, path string) bool {
	v, err := s.liveVolume(user, path)
	return err == nil && s.mayBeClosing(v)
}

// lastImageAwaitsFence reports whether n is the last image of a volume whose draft has ended, but still has its writer.
// The deletion of n would succeed, but the head can keep its content only once that writer is fenced.
func (s *State) lastImageAwaitsFence(n Snapshot) bool {
	v := s.volume(n.Volume)
	return s.withdrawsImage(n) && s.mayBeClosing(v) && len(s.userSnapshots(v)) == 1
}

// jobMayBeEnding reports whether the remains of a finished job keep the image volume v from being deleted with its
// images: a client without a reservation, or private copies that have expired.
func (s *State) jobMayBeEnding(v Volume) bool {
	refusal, refused := s.checkDiscardWithImages(v).(*Error)
	if !refused {
		return false
	}
	if refusal.Kind != UnderSnapshot {
		return refusal.Kind == Occupied && !v.Flattening
	}

	lasts := func(id chunk.VolumeID) bool {
		expiry := s.volume(id).Expiry
		return !expiry.Private || expiry.At > s.Clock()
	}
	return !slices.ContainsFunc(s.dependents(v), lasts)
}
