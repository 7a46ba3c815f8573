package fsm

import (
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/internal/quote"
)

// A volume can be deleted while its clones are in /RecycleBin. Both deletions can be undone, so the source takes the
// snapshots of those clones to /RecycleBin. Two rules keep each live clone on a live source:
//
//   - A clone can be restored only after its source.
//   - The purge of a source first purges or condemns its clones (condemned.go).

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
