package fsm

import (
	"cmp"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Between drafts, the head of an image volume equals its newest image, so it takes no space of its own. Without an
// image, the head is empty. There are two exceptions, in which the head may be the only copy of saved content:
// ImageState.Revived and ImageState.Kept.

// cleanHeadFormat is the first format with that rule. Before it, a head keeps a failed job's writes until the next draft.
const cleanHeadFormat = 14

// mayCleanHead reports whether v is an image volume whose head the system may reset on its own.
//
// It may do so during a flatten, which copies the parent's blocks for each image, and so for the new head too. It may
// also do so during a move, which notices the change and copies the head again.
func (s *State) mayCleanHead(v Volume) bool {
	switch {
	case s.Format() < cleanHeadFormat, !v.Image.On, v.Purging:
		return false
	case v.Image.Revived, v.Superseded(), v.Unverified: // the head may hold saves that the metadata has lost
		return false
	}

	_, drafting := s.WritingDisk(v.ID)
	_, unfenced := s.Writer(v.ID)
	return !drafting && !unfenced
}

// cleanHead discards the unsaved content of an idle image volume, so that a purge frees its space. It ignores all other
// volumes. Commands call it after they have ended a draft or a writer, or have made another image the newest.
func (s *State) cleanHead(id chunk.VolumeID) {
	if v := s.volume(id); s.mayCleanHead(v) {
		s.resetToNewest(&v)
		put(s, v)
	}
}

// cleanAllHeads applies cleanHead during the upgrade to cleanHeadFormat.
func (s *State) cleanAllHeads() {
	for _, v := range all[Volume](s) {
		if !s.mayCleanHead(v) {
			continue
		}

		// Saved outlasts the deletion of its snapshot, and proves that no draft has begun since.
		_, hasImage := s.NewestImage(v)
		v.Image.Kept = !hasImage && v.Saved != uuid.Nil
		s.resetToNewest(&v)
		put(s, v)
	}
}

// resetToNewest gives the head of the image volume v its newest saved content. The caller stores v.
func (s *State) resetToNewest(v *Volume) {
	if image, found := s.NewestImage(*v); found || !v.Image.Kept {
		s.resetHead(v, image)
	}
}

// canReset returns an error if the head of the image volume v cannot be reset to an image. The zero Snapshot stands
// for an empty volume.
func (s *State) canReset(v Volume, image Snapshot) error {
	if draft, exists := s.WritingDisk(v.ID); exists {
		return refuse(Reserved, "%s has a draft, which is %s: wait for that job, or end its draft with localsnap reservation delete disk:%s", v.Path, draft, draft.UUID)
	}
	if err := cmp.Or(v.checkReadable(), v.checkInPlace(), s.checkIdle(v)); err != nil {
		return err
	}
	return s.checkRollbacks(v, image)
}

// resetHead gives the head of v the content of an image, or empties it for the zero Snapshot. It keeps no undo snapshot,
// which would preserve unsaved content. The caller stores v.
func (s *State) resetHead(v *Volume, image Snapshot) {
	v.Image.Revived, v.Image.Kept = false, false
	switch {
	case image.UUID == uuid.Nil:
		s.emptyHead(v)
	case image.UUID != v.Saved:
		s.rewind(v, image, s.mergeGaps(*v, image.Lineage))
	}
}

// emptyHead hides the layers of v from its head. The head of a clone still shows old content, because it must see the
// layers that a flatten fills. No draft has written to those, because a clone gets an image before its first draft.
func (s *State) emptyHead(v *Volume) {
	var last chunk.Seq // writes begin at sequence number 1
	if v.Parent != uuid.Nil && s.Format() >= cleanHeadFormat {
		last = chunk.FlattenSeq
	}

	empty := Snapshot{Size: v.Size, Encrypted: v.Encrypted, Lineage: chunk.NewLineage().Freeze(last)}
	s.rewind(v, empty, empty.Lineage)
	if s.Format() >= cleanHeadFormat {
		v.Merged = v.Seq // invalidates earlier purge orders, which may free blocks that the new head reads
	}
}

// canResetForMove returns an error if v is an image volume whose head cannot be reset before a move copies it.
func (s *State) canResetForMove(v Volume) error {
	if !v.Image.On {
		return nil
	}
	image, _ := s.NewestImage(v)
	return cmp.Or(v.checkConfirmed(), s.canReset(v, image))
}

// resetForMove keeps the snapshots of a move from holding unsaved content. The caller stores v.
func (s *State) resetForMove(v *Volume) {
	if v.Image.On {
		s.resetToNewest(v)
	}
}
