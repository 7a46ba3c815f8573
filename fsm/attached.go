package fsm

import "github.com/localsnap/localsnap/chunkserver/chunk"

// AttachmentsOf returns the attachments of a volume's head, and then those of its snapshots.
func (s *State) AttachmentsOf(id chunk.VolumeID) (found []Attachment) {
	collect := func(key, _ []byte) bool {
		if a, ok := load[Attachment](s, key); ok {
			found = append(found, a)
		}
		return true
	}
	s.scan(byHead, heads(id, writer), "", collect)
	s.scan(byHead, heads(id, reader), "", collect)
	for _, n := range s.snapshotsOf(s.volume(id)) {
		s.scan(byReader, string(n.UUID[:]), "", collect)
	}
	return found
}
