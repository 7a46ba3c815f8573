package fsm

import (
	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Context is the name that version 0.1.0 used.
//
// Deprecated: Use [Grant].
type Context = Grant

// Entry is the name that version 0.1.0 used.
//
// Deprecated: Use [LogEntry].
type Entry = LogEntry

// Node is the name that version 0.1.0 used.
//
// Deprecated: Use [Chunkserver].
type Node = Chunkserver

// RegisterNode is the name that version 0.1.0 used.
//
// Deprecated: Use [RegisterChunkserver].
type RegisterNode = RegisterChunkserver

// DrainNode is the name that version 0.1.0 used.
//
// Deprecated: Use [DrainChunkserver].
type DrainNode = DrainChunkserver

// RemoveNode is the name that version 0.1.0 used.
//
// Deprecated: Use [RemoveChunkserver].
type RemoveNode = RemoveChunkserver

// Node is the name that version 0.1.0 used.
//
// Deprecated: Use [State.Chunkserver].
func (s *State) Node(id chunk.ChunkserverID) (Chunkserver, error) { return s.Chunkserver(id) }

// Nodes is the name that version 0.1.0 used.
//
// Deprecated: Use [State.Chunkservers].
func (s *State) Nodes() []Chunkserver { return s.Chunkservers() }

// Context is the name that version 0.1.0 used.
//
// Deprecated: Use [State.Grant].
func (s *State) Context(attachment uint64) (Grant, error) { return s.Grant(attachment) }
