package fsm

import (
	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// AttachmentsOf returns the attachments of a volume's head, and then those of its snapshots.
func (s *State) AttachmentsOf(id chunk.VolumeID) (found []Attachment) {
	collect := func(key, _ []byte) bool {
		found = append(found, indexed[Attachment](s, key))
		return true
	}
	s.scan(byHead, heads(id, writer), "", collect)
	s.scan(byHead, heads(id, reader), "", collect)
	for _, n := range s.snapshotsOf(s.volume(id)) {
		found = append(found, s.readersOf(n.UUID)...)
	}
	return found
}

// readersOf returns the attachments of a snapshot.
func (s *State) readersOf(snapshot uuid.UUID) (readers []Attachment) {
	s.scan(byReader, string(snapshot[:]), "", func(key, _ []byte) bool {
		readers = append(readers, indexed[Attachment](s, key))
		return true
	})
	return readers
}
