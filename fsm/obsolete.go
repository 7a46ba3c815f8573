package fsm

import "github.com/localsnap/localsnap/chunkserver/chunk"

// obsoleteForms maps a type byte and version to an obsolete form of a command. An existing log may
// contain these forms, and a restarted server must still replay them.
var obsoleteForms = map[[2]byte]Command{
	{8, 1}:  createSnapshot1{},
	{10, 1}: clone1{},
	{15, 1}: detach1{},
	{16, 1}: resume1{},
}

// In version 1 the writer was paused during a snapshot, so its sequence number was never ahead of
// the volume's.
type (
	createSnapshot1 struct {
		CreateSnapshot
		paused1
	}
	clone1 struct {
		Clone
		paused1
	}
	detach1 struct{ Attachment uint64 }
	resume1 struct{ Attachment uint64 }
)

type paused1 struct {
	Attachment uint64
	Turn       uint64 // decoded but ignored
}

func (c createSnapshot1) apply(s *State) (any, error) {
	c.Writer = c.writer(s, c.Path)
	return c.CreateSnapshot.apply(s)
}

func (c clone1) apply(s *State) (any, error) {
	c.Writer = c.writer(s, c.Path)
	return c.Clone.apply(s)
}

// writer returns the token with which the paused writer of the volume at path resumed.
func (p paused1) writer(s *State, path string) chunk.Token {
	f, ok := s.lookup(path)
	if !ok || f.Volume == nil {
		return chunk.Token{}
	}
	return chunk.Token{Attachment: p.Attachment, Seq: f.Volume.Seq + 1}
}

func (c detach1) apply(s *State) (any, error) {
	return Detach{Attachment: c.Attachment, Seq: 1}.apply(s)
}

func (c resume1) apply(s *State) (any, error) {
	return Resume{Attachment: c.Attachment}.apply(s)
}
