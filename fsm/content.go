package fsm

import (
	"cmp"

	"github.com/google/uuid"
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Content describes the data of a snapshot or of a volume's head.
type Content struct {
	Volume   Volume    // for a snapshot, Size is the snapshot's
	Snapshot uuid.UUID // uuid.Nil for the head
	View     *chunk.View

	// PredatesLoss is set for a snapshot from before an [AcceptLoss]. Its data may differ from what
	// clients have read, so it cannot be the base of an incremental copy.
	PredatesLoss bool
}

// Same reports whether c and since are the same view of the data, with no intervening snapshot
// deletion, rollback or loss.
func (c Content) Same(since Content) bool {
	return c.Snapshot == since.Snapshot && c.View.Key() == since.View.Key() && c.Volume.Loss == since.Volume.Loss
}

// ContentOf returns the content of the snapshot name of the volume at path, or of the volume's head
// if name is empty. It must belong to user.
func (s *State) ContentOf(user, path, name string) (Content, error) {
	if name != "" {
		n, err := s.Snapshot(user, path, name)
		if err != nil {
			return Content{}, err
		}
		return s.contentOf(n)
	}
	v, err := s.liveVolume(user, path)
	if err != nil {
		return Content{}, err
	}
	return Content{Volume: v, View: s.headView(v)}, cmp.Or(v.checkReadable(), v.checkHead(), v.checkOrdinary("show its current content"))
}

// ContentByUUID returns the content of a snapshot. It must belong to user and, if path is not
// empty, to the volume there.
func (s *State) ContentByUUID(user string, id uuid.UUID, path string) (Content, error) {
	n, err := s.ReadableSnapshot(user, id, path)
	if err != nil {
		return Content{}, err
	}
	return s.contentOf(n)
}

// ContentOfTarget is like ContentByUUID, but id may also be a draft. The content is then the head that its job writes.
func (s *State) ContentOfTarget(user string, id uuid.UUID, path string) (Content, error) {
	r, err := s.Reservation(user, id)
	if isOwnDraft := err == nil && r.IsDraft(); !isOwnDraft {
		return s.ContentByUUID(user, id, path)
	}

	v := s.volume(r.Volume)
	switch {
	case path != "" && path != v.Path:
		return Content{}, refuse(NotExist, "%s has no draft %s", path, id)
	case r.LocalWrites:
		return Content{}, refuse(BadStatus, "the job of draft %s keeps its writes on its runner, so the cluster cannot show its content", id)
	}
	return Content{Volume: v, View: s.headView(v)}, cmp.Or(v.checkReadable(), v.checkHead())
}

func (s *State) contentOf(n Snapshot) (Content, error) {
	if err := n.checkDone(); err != nil {
		return Content{}, err
	}
	v := s.volume(n.Volume)
	v.Size = n.Size
	return Content{Volume: v, Snapshot: n.UUID, View: s.snapshotView(n), PredatesLoss: n.predatesLoss(v)}, cmp.Or(v.checkReadable(), n.checkConfirmed())
}
