package wire

import (
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cluster/identity"
)

// Role is the kind of process that calls. Where connections are secured, the caller's
// certificate must name the same one.
type Role = identity.Role

const (
	RoleServer      = identity.Server // is only called
	RoleChunkserver = identity.Chunkserver
	RoleGateway     = identity.Gateway
)

// Hello opens every connection.
type Hello struct {
	Version int
	Role    Role
	// Cluster is the cluster that the caller belongs to; empty if it has
	// not been told yet.
	Cluster string
	// Session names the caller's process run. It has one connection to
	// each peer: the latest.
	Session string
	// Chunkserver is set by chunkservers that call each other.
	Chunkserver chunk.ChunkserverID `json:"Node"`
	// Callee is whom they mean to call, who may have moved. Older ones don't say.
	Callee chunk.ChunkserverID `json:",omitempty"`
	// Rechecks is set by them, too, but not by older ones: see replica.Message.
	Rechecks bool `json:",omitempty"`
}

// Check returns why the chunkserver self of a cluster refuses the caller, or nil. self is 0 before
// it has joined. known tells whether a leader has named h.Chunkserver as one of its peers.
func (h Hello) Check(cluster string, self chunk.ChunkserverID, known bool) error {
	switch {
	case self == 0:
		return fmt.Errorf("%w: chunkserver has not joined its cluster yet", chunk.ErrNotReady)
	case h.Cluster != cluster:
		return fmt.Errorf("%w: caller is of cluster %q", ErrForeign, h.Cluster)
	case h.Role != RoleChunkserver:
		return nil
	case h.Callee != 0 && h.Callee != self:
		return fmt.Errorf("%w: this is chunkserver %d, not %d", chunk.ErrNotReady, self, h.Callee)
	case !known:
		return fmt.Errorf("%w: chunkserver %d is not known here yet", chunk.ErrNotReady, h.Chunkserver)
	}
	return nil
}
