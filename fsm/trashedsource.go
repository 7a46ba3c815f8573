package fsm

import (
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/internal/quote"
)

// A volume can be deleted while its clones are in /RecycleBin. Both deletions can be undone, so the source takes the
// snapshots of those clones to /RecycleBin. Two rules keep each live clone on a live source:
//
//   - A clone can be restored only after its source.
//   - The purge of a source first purges or condemns its clones (condemned.go).
//
// A clone with Trash.Kept may hold data that is in use, so only a request may purge it. From format 18 on, its source
// therefore does not expire either.

// trashedSourceFormat is the first format with these rules. Before it, the deletion of a source purges those clones.
const trashedSourceFormat = 16

// checkSourceRestored returns an error if the deleted clone v reads from a deleted volume.
func (s *State) checkSourceRestored(user string, v Volume) error {
	if v.Parent == uuid.Nil {
		return nil
	}

	switch source := s.volume(s.snapshot(v.Parent).Volume); {
	case source.Trash == nil:
		return nil
	case !owns(user, source.User):
		return refuse(BadStatus, "%s is a clone of another user's deleted volume: ask an administrator to restore that first", v.Path)
	default:
		return refuse(BadStatus, "%s is a clone of %s, which is deleted too: first run localsnap volume restore %s",
			v.Path, source.Trash.Path, quote.Argument(source.Path))
	}
}

// purgeDependents purges or condemns the clones of a volume without user snapshots. They must all be in /RecycleBin.
// The caller must load v again, because the removal of a hidden snapshot changes its Garbage.
func (s *State) purgeDependents(v Volume) {
	for _, id := range s.unlisted(v) {
		s.purgeTrashed(id)
	}
}

// keepForClones sets Trash.Kept for an expired volume whose purge would destroy a kept clone, and reports whether it has.
func (s *State) keepForClones(id chunk.VolumeID) bool {
	if s.Format() < 18 || s.count(byRestore, keptTrash) == 0 {
		return false
	}

	v := s.volume(id)
	if v.Purging || s.condemned(v) || !s.hasKeptClone(v) {
		return false
	}
	v.Trash.Kept = true
	put(s, v)
	return true
}

// hasKeptClone reports whether a clone with Trash.Kept reads from the deleted volume v, directly or through other clones.
func (s *State) hasKeptClone(v Volume) (found bool) {
	for _, snapshot := range s.unlisted(v) {
		s.trashBudget().spend(1)
		s.scan(byParent, children(snapshot, false), "", func(key, _ []byte) bool {
			s.trashBudget().spend(1)
			clone := s.volume(chunk.VolumeID(fromNumber(key)))
			found = !s.condemned(clone) && (clone.Trash.Kept || s.hasKeptClone(clone))
			return !found
		})
		if found {
			return true
		}
	}
	return false
}
