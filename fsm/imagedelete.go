package fsm

import (
	"cmp"
	"slices"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/internal/quote"
	"github.com/localsnap/localsnap/internal/warning"
)

// The newest image of an image volume is the volume's content, the base of the next draft, and the source of the next
// image's guests. Its deletion changes all three (imageguests.go), and ending its share changes only the last. Both commands warn
// about the effects that an owner may not expect.

// An imageWarning is the value of a command that withdraws the content of an image volume. It may be empty.
type imageWarning string

// withdrawsImage reports whether the deletion of n changes the content of an image volume. The caller must then call
// succeedImage after that deletion.
func (s *State) withdrawsImage(n Snapshot) bool {
	return s.Format() >= cleanHeadFormat && (s.isNewestImage(n) || s.isDiscardedImage(n))
}

// isDiscardedImage reports whether n is the confirmed image that went to /RecycleBin with its volume.
func (s *State) isDiscardedImage(n Snapshot) bool {
	usable := n.Status == SnapshotDone && !n.Doubtful
	return usable && n.MadeBy == ByExpiry && s.volume(n.Volume).Image.On
}

// succeedImage updates the head of an image volume whose newest image the present command has deleted. deleted is
// that image as it was before.
func (s *State) succeedImage(deleted Snapshot) imageWarning {
	v := s.volume(deleted.Volume)
	var warnings []string
	switch _, hasImage := s.NewestImage(v); {
	case hasImage:
		s.cleanHead(v.ID)
	case !deleted.Doubtful:
		warnings = append(warnings, s.keepLastImage(v, deleted))
	case len(s.userSnapshots(v)) == 0:
		warnings = append(warnings, warning.LastImageUnconfirmed.With())
	}

	draft, _ := s.WritingDisk(v.ID)
	if draft.Draft.Base == deleted.Name {
		warnings = append(warnings, warning.DraftOfDeletedImage.With(draft.UUID.String()))
	}
	warnings = append(warnings, s.succeedGuests(v, deleted)...)
	return imageWarning(shareWarning(deleted, warnings...))
}

// keepLastImage keeps the content of v's last image in the head, if that is possible. No purge can have freed that
// content, because the present command has deleted the image. The result describes the outcome to the user.
func (s *State) keepLastImage(v Volume, deleted Snapshot) (outcome string) {
	switch {
	case v.Image.Revived:
		v.Image.Doubtful = true // or the next move or conversion would empty the head
		outcome = warning.LastImageInDoubt.With()
	case s.mayCleanHead(v):
		s.resetHead(&v, deleted)
		v.Image.Kept = true
		v.Saved = uuid.Nil // or a rollback would take the deleted image for its undo snapshot

		remedy := "run localsnap image disable " + quote.Argument(v.Path)
		if v.Trash != nil {
			remedy = "restore the volume, and run localsnap image disable " + quote.Argument(v.Trash.Path)
		}
		outcome = warning.LastImageKept.With(remedy)
	default:
		outcome = warning.LastImageInUse.With()
	}
	put(s, v)
	return outcome
}

// warnOfUnshare returns a warning if n is the newest image and loses guests. rest is its share after the command.
func (s *State) warnOfUnshare(n Snapshot, rest Share) string {
	lost := n.InheritedShare().beyond(rest)
	if lost == "" || !s.withdrawsImage(n) {
		return ""
	}
	return warning.UnsharedNewestImage.With(lost, quote.Argument(n.Path+"@"+n.Name))
}

func (c Delete) includesImages(v Volume) bool { return c.Images && v.Image.On && v.Trash == nil }

// checkDiscardWithImages is checkDiscard for an image volume whose images go with it.
func (s *State) checkDiscardWithImages(v Volume) error {
	snapshots := slices.Concat(s.uuids(bySeq, visible(v.ID)), s.unlisted(v))
	return cmp.Or(s.checkUnused(v, snapshots), s.checkNoUserHolds(v))
}

// discardImages deletes the images of v, so that v can move to /RecycleBin. The newest image moves there too, as a system
// snapshot, so that jobs and backups can use a restored volume at once. If v is in doubt, all its images move, because
// the owner has not yet said which one is intact.
func (s *State) discardImages(v Volume) {
	newest, _ := s.NewestImage(v)
	for _, id := range s.uuids(bySeq, visible(v.ID)) {
		n := s.snapshot(id)
		switch {
		case n.Status == SnapshotDeleting:
			remove(s, n)
		case n.UUID == newest.UUID || v.Image.Doubtful:
			n.MadeBy, n.Share, n.Holds = ByExpiry, Share{}, nil
			put(s, n)
		case s.hasClones(id) && s.Format() >= trashedSourceFormat: // they are deleted, but can be restored
			s.hide(n)
		default:
			s.deleteSnapshot(n)
			if !s.hasClones(id) {
				remove(s, n) // the purge finds its data through Volume.Dirty
			}
		}
	}
}
