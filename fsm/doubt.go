package fsm

import (
	"cmp"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/internal/quote"
)

// Saves delete old images without asking. So restored metadata may list images that the lost history has purged or withdrawn,
// and the newest content may exist only in the head. The drives reveal only the purges (liveness.go).
//
// Revive therefore puts each image volume and each of its snapshots in doubt, and ends its draft. Nothing reads a
// doubtful snapshot, and nothing resets the head of a doubtful volume. The owner ends the volume's doubt in one of
// three ways: by confirming an image, by confirming the head, or by saving a draft that has begun empty. The other
// snapshots stay in doubt, until they are confirmed too or deleted.

// ConfirmImage declares that the snapshot Name of a volume is intact. Without Name, it takes a snapshot of the head,
// which gets the guests of the newest image, and which no save deletes. Its value is the confirmed image, as a list of
// one Snapshot.
type ConfirmImage struct {
	User string
	Time uint64
	Path string
	Name string
	UUID uuid.UUID // for the snapshot of the head
}

// doubtImages puts v in doubt, if it is an image volume. The caller stores v.
func (s *State) doubtImages(v *Volume) {
	if !v.Image.On {
		return
	}

	v.Image.Doubtful, v.Image.Revived = true, true
	v.Image.Kept = false // a draft of the lost history may have written to the head
	for _, n := range s.snapshotsOf(*v) {
		n.Doubtful = !n.Hidden
		put(s, n)
	}
	if draft, exists := s.WritingDisk(v.ID); exists {
		s.unreserve(draft)
	}
}

// checkConfirmed returns an error if v is in doubt.
func (v Volume) checkConfirmed() error {
	if v.Image.Doubtful {
		return v.errDoubtful()
	}
	return nil
}

func (v Volume) errDoubtful() error {
	return refuse(BadStatus, "the metadata was restored, so the images of %s may have lost their data: its owner must confirm an image or the "+
		"current content with localsnap image confirm, or start afresh with localsnap run --fresh --save", v.Path)
}

// checkConfirmed returns an error if n is in doubt.
func (n Snapshot) checkConfirmed() error {
	if !n.Doubtful {
		return nil
	}
	return refuse(BadStatus, "the metadata was restored, so snapshot %s of %s may have lost its data: if it is intact, its owner can confirm it with localsnap image confirm %s",
		n.Name, n.Path, quote.Argument(n.Path+"@"+n.Name))
}

// checkSnapshotsConfirmed returns an error if a new move of v would have to read a snapshot that is in doubt or in error.
// That can also be the case after v has become an ordinary volume.
func (s *State) checkSnapshotsConfirmed(v Volume) error {
	for _, n := range s.snapshotsOf(v) {
		if n.Status == SnapshotError && !n.Hidden {
			return refuse(BadStatus, "%s cannot move, because its snapshot %s has lost its content: delete that snapshot", v.Path, n.Name)
		}
		if !n.Doubtful || n.Status != SnapshotDone {
			continue
		}
		if endsWithOldMove := n.MadeBy == ByMove && s.unclaimed(n); endsWithOldMove {
			continue
		}

		n.Path = v.Path
		return refuse(BadStatus, "%s cannot move until each of its snapshots is confirmed or deleted: %v", v.Path, n.checkConfirmed())
	}
	return nil
}

func (c ConfirmImage) apply(s *State) (any, error) {
	if err := cmp.Or(checkGiven(c.Name, checkSnapshot), checkUUID(c.UUID)); err != nil {
		return nil, err
	}
	v, err := s.liveVolume(c.User, c.Path)
	switch {
	case err != nil:
		return nil, err
	case c.Name == "":
		return c.confirmHead(s, v)
	}

	n, err := s.Snapshot(c.User, c.Path, c.Name)
	if err := cmp.Or(err, v.checkVerified(), n.checkDone()); err != nil {
		return nil, err
	}

	if n.Doubtful && n.MadeBy == ByUser {
		s.limitHeirs(&n, s.newestListedImage(v))
	}
	n.Doubtful = false
	put(s, n)
	if n.MadeBy == ByUser { // a system snapshot is no image, so no draft would begin with it
		v.Image.Doubtful = false
		put(s, v)
		s.cleanHead(v.ID)
	}
	return []Snapshot{n}, nil
}

func (c ConfirmImage) confirmHead(s *State, v Volume) (any, error) {
	// A repeated request finds that the head equals the newest image. But the head also does after a failed draft, whose
	// content the caller may want to confirm. That request must fail, because the content is gone.
	confirmed, found := s.NewestImage(v)
	repeated := found && v.Image.On && v.Saved == confirmed.UUID
	wasReset := s.Format() >= cleanHeadFormat && v.Seq != confirmed.Seq+1
	if repeated && !wasReset {
		return []Snapshot{confirmed}, nil
	}
	if !v.Image.Revived {
		return nil, refuse(BadStatus, "the current content of %s cannot be confirmed: it is not that of an image volume after a restore of the metadata", v.Path)
	}
	if err := cmp.Or(v.checkReadable(), s.checkIdle(v), s.canAddImage(v, c.UUID, "")); err != nil {
		return nil, err
	}

	share := s.previousImage(v).InheritedShare()
	v.Image.Doubtful, v.Image.Revived = false, false
	return []Snapshot{s.addImage(v, Snapshot{UUID: c.UUID, Time: c.Time, Share: share})}, nil
}
