package actions

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/fsm"
)

// maxPlainText bounds client.WatchReply.PlainText.
const maxPlainText = 100

// plainTextFinder is a Metadata that finds the encrypted volumes that have data, but no LUKS header.
type plainTextFinder interface {
	PlainTextVolumes() []chunk.VolumeID
	HasPlainText(chunk.VolumeID) bool
}

func hasPlainText(m Metadata, v fsm.Volume) bool {
	finder, ok := m.(plainTextFinder)
	return ok && v.Encrypted && finder.HasPlainText(v.ID)
}

// listPlainText returns the first paths of those volumes, and their number. It omits those that their owners have
// deleted or declared unencrypted since the leader's check.
func listPlainText(m Metadata, s *fsm.State) (paths []string, count int) {
	finder, ok := m.(plainTextFinder)
	if !ok {
		return nil, 0
	}

	for _, id := range finder.PlainTextVolumes() {
		if head, encrypted := s.EncryptedHead(id); encrypted {
			paths = append(paths, head.Volume.Path)
		}
	}
	return paths[:min(len(paths), maxPlainText)], len(paths)
}
