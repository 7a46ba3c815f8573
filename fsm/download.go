package fsm

import (
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/inventory"
)

// A download is a reader of a snapshot that a metadata server serves without a reservation. Its client sets the pace,
// so it can last for days, and the owner has no reservation to delete. From format 13 on, a download therefore
// blocks neither a change of the owner, which ends it, nor a deferred deletion, which hides the snapshot until it ends.

func (a Attachment) isDownload() bool {
	readsSnapshot := a.Snapshot != uuid.Nil && a.Reservation == uuid.Nil
	return readsSnapshot && strings.HasPrefix(a.Gateway, inventory.ServerGatewayPrefix)
}

// onlyDownloaded reports whether a snapshot has readers, and all of them are downloads.
func (s *State) onlyDownloaded(snapshot uuid.UUID) bool {
	if s.Format() < 13 {
		return false
	}

	only := false
	s.scan(byReader, string(snapshot[:]), "", func(key, _ []byte) bool {
		only = indexed[Attachment](s, key).isDownload()
		return only
	})
	return only
}

// checkOnlyDownloads is like checkSnapshotsIdle, but allows downloads.
func (s *State) checkOnlyDownloads(v Volume, snapshots []uuid.UUID) error {
	return s.checkSnapshotsIdle(v, slices.DeleteFunc(snapshots, s.onlyDownloaded))
}

// revokeDownloads tells the leader to end the downloads of all snapshots of v, including the hidden ones.
func (s *State) revokeDownloads(v Volume) {
	if s.Format() < 13 {
		return
	}

	for _, a := range s.AttachmentsOf(v.ID) {
		if a.isDownload() {
			a.Revoked = true
			put(s, a)
		}
	}
}
