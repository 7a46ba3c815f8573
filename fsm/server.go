package fsm

import (
	"encoding/json"

	"github.com/google/uuid"
)

// NoteServers replaces the record of the metadata servers' data directories, which maps server IDs
// to directory UUIDs.
type NoteServers struct {
	Directories map[string]uuid.UUID
}

var keyServers = []byte("servers") // its value is JSON in every format

// Servers returns the directory UUIDs last recorded by NoteServers.
func (s *State) Servers() map[string]uuid.UUID {
	directories := make(map[string]uuid.UUID)
	if data := s.bucket(bucketMeta).Get(keyServers); data != nil {
		must(json.Unmarshal(data, &directories))
	}
	return directories
}

func (c NoteServers) apply(s *State) (any, error) {
	data, err := json.Marshal(c.Directories)
	must(err)
	must(s.bucket(bucketMeta).Put(keyServers, data))

	s.forgetDroppedServers(func(id string) bool { return c.Directories[id] != uuid.Nil })
	return nil, nil
}
