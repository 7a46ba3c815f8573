package chunk

// NodeID is the name that version 0.1.0 used.
//
// Deprecated: Use [ChunkserverID].
type NodeID = ChunkserverID
