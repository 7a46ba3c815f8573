package fsm

import "github.com/localsnap/localsnap/chunkserver/chunk"

// AttachmentsOf returns the attachments of a volume's head, and then those of its snapshots.
func (s *State) AttachmentsOf(id chunk.VolumeID) (found []Attachment) {
	collect := func(key, _ []byte) bool {
		found = append(found, indexed[Attachment](s, key))
		return true
	}
	s.scan(byHead, heads(id, writer), "", collect)
	s.scan(byHead, heads(id, reader), "", collect)
	for _, n := range s.snapshotsOf(s.volume(id)) {
		s.scan(byReader, string(n.UUID[:]), "", collect)
	}
	return found
}
