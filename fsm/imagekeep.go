package fsm

import (
	"cmp"
	"slices"
)

// Several jobs can save to one image volume, and not all of them say how many images to keep. A fixed default would let
// one such job delete the history that the others keep. So the volume remembers its number, in ImageState.Keep.

// rememberedKeepFormat is the first format with that rule. Before it, each draft has a number.
const rememberedKeepFormat = 16

// defaultKeep is the number of saved images that a new image volume keeps.
const defaultKeep = 3

// draftKeep returns the Draft.Keep for the Keep of a BeginDraft.
func (s *State) draftKeep(given int) int {
	if s.Format() < rememberedKeepFormat {
		return cmp.Or(given, defaultKeep)
	}
	return given
}

// decideKeep returns the number of saved images that the save of a draft keeps, and records it in v. The caller has
// not added the new image yet, and stores v.
func (s *State) decideKeep(v *Volume, draft Draft) int {
	if s.Format() < rememberedKeepFormat {
		return draft.Keep
	}

	// The count is remembered too. Otherwise each save that finds the oldest image held would raise the number.
	v.Image.Keep = cmp.Or(draft.Keep, v.Image.Keep, max(defaultKeep, len(s.savedImages(*v))))
	return v.Image.Keep
}

// dropDefaultKeeps removes defaultKeep from the running drafts during the upgrade to rememberedKeepFormat, because
// their jobs may have given no number.
func (s *State) dropDefaultKeeps() {
	for _, id := range s.uuids(byDraft, "") {
		if r := s.reservation(id); r.Draft.Keep == defaultKeep {
			r.Draft.Keep = 0
			put(s, r)
		}
	}
}

// savedImages returns the images of v that saves have made, oldest first.
func (s *State) savedImages(v Volume) []Snapshot {
	return slices.DeleteFunc(s.userSnapshots(v), func(n Snapshot) bool { return !n.FromDraft })
}

// pruneImages deletes the saved images of v, except the newest keep. Doubtful images do not count toward that number.
// An image with clones loses only its name, and goes with its last clone. An image that is held or open stays,
// until a later save finds it free.
func (s *State) pruneImages(v Volume, keep int) {
	saved := s.savedImages(v)
	for ; keep > 0 && len(saved) > 0; saved = saved[:len(saved)-1] {
		if !saved[len(saved)-1].Doubtful {
			keep--
		}
	}

	for _, n := range saved {
		_, reserved := s.snapshotReserved(n)
		open := reserved || s.count(byReader, string(n.UUID[:])) > 0
		switch {
		case open || len(s.held(n)) > 0:
		case s.hasClones(n.UUID):
			s.hide(n)
		default:
			s.deleteSnapshot(n)
		}
	}
}
