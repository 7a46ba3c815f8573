package wire

import (
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
)

// Role is the kind of a process. On TLS connections it must match the caller's certificate.
type Role = identity.Role

const (
	RoleServer      = identity.Server // only accepts connections
	RoleChunkserver = identity.Chunkserver
	RoleGateway     = identity.Gateway
)

// Hello is the handshake that opens every connection.
type Hello struct {
	Version int
	Role    Role
	// Cluster is the caller's cluster ID, or empty if it does not know it yet.
	Cluster string
	// Session identifies the caller's process. A new connection of a session replaces the previous
	// one.
	Session string
	// Chunkserver is the caller's ID, on connections between chunkservers.
	Chunkserver chunk.ChunkserverID `json:"Node"`
	// Callee is the chunkserver that the caller expects at this address.
	Callee chunk.ChunkserverID `json:",omitempty"`
	// Padding makes the handshake of a network probe larger than a jumbo frame. The callee ignores it.
	Padding string `json:",omitempty"`
}

var errNotJoined = fmt.Errorf("%w: chunkserver has not joined its cluster yet", chunk.ErrNotReady)

// Check returns an error if chunkserver self of the given cluster must reject the caller. self is 0
// before it has joined. known reports whether a leader has listed h.Chunkserver as a peer.
func (h Hello) Check(cluster string, self chunk.ChunkserverID, known bool) error {
	switch {
	case self == 0:
		return errNotJoined
	case h.Cluster != cluster:
		return fmt.Errorf("%w: caller belongs to cluster %q", ErrForeign, h.Cluster)
	case h.Callee != 0 && h.Callee != self:
		return fmt.Errorf("%w: this is chunkserver %d, not %d", chunk.ErrNotReady, self, h.Callee)
	case h.Role == RoleChunkserver && !known:
		return fmt.Errorf("%w: chunkserver %d is not known here yet", chunk.ErrNotReady, h.Chunkserver)
	}
	return nil
}
