package actions

import (
	"cmp"
	"slices"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/internal/measure"
	"github.com/localsnap/localsnap/fsm"
)

// A volume note is an event about the change of a volume by a user or by its expiry. CI jobs can leave thousands of them,
// and they explain nothing about the cluster or about other volumes.

// volumeActions lists the actions that leave a volume note. The name of the action is the Key of its note.
var volumeActions = []string{
	"DeleteFile", "ResetClone", "ChangeOwner", "ProtectFile", "UnprotectFile",
	"DeleteSnapshot", "ShareSnapshot", "UnshareSnapshot", "Recover", "RecoverGroup", "Rescue",
	"EnableImages", "DisableImages", "ConfirmImage",
	"DeleteReservation", "TakeOver",
}

func isVolumeNote(e fsm.Event) bool { return e.NotesExpiry() || slices.Contains(volumeActions, e.Key) }

// changedVolume returns a function that finds the ID of the volume that a request changes, or "" if there is none.
// The handler has parsed p.
func changedVolume(action string, p *params) func(*fsm.State) string {
	path, id := cmp.Or(usedParameter(p, "Destination"), usedParameter(p, "File")), usedUUID(p)
	return func(s *fsm.State) string {
		if !slices.Contains(volumeActions, action) {
			return ""
		}

		v, err := s.Volume(fsm.Root, cmp.Or(path, pathOfUUID(s, id)))
		if err != nil {
			return ""
		}
		return measure.FileID(v)
	}
}

// pathOfUUID returns the path of the volume that has a snapshot or a reservation, or "".
func pathOfUUID(s *fsm.State, id uuid.UUID) string {
	if n, err := s.SnapshotByUUID(fsm.Root, id, ""); err == nil {
		return n.Path
	}
	r, _ := s.Reservation(fsm.Root, id)
	return r.Path
}
