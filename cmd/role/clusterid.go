package role

import (
	"context"
	"net/http"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/internal/sleep"
)

// A rebuilt machine can create a second cluster with the same CA, at the address of one of the first cluster's servers.
// A node therefore names its cluster to each leader. It takes the ID from the directories of its server and its drives.

// noteServerCluster records the cluster to which the node's server belongs. n may be nil.
func (n *Node) noteServerCluster(id uuid.UUID) {
	if n != nil {
		n.serverCluster.Store(&id)
	}
}

// clusterID returns the cluster of the node's server, or else the one on which its running drives agree. It returns ""
// if there is none.
func (n *Node) clusterID() string {
	switch id := n.serverCluster.Load(); {
	case id == nil:
	case *id == uuid.Nil: // the server creates a cluster, so any ID on a drive is that of another one
		return ""
	default:
		return id.String()
	}

	var agreed string
	for _, server := range n.local.Range {
		switch id := server.(*chunkserver.Server).Cluster(); {
		case agreed == "":
			agreed = id
		case id != "" && id != agreed:
			return ""
		}
	}
	return agreed
}

// awaitClusterID is clusterID after a brief wait for the roles to open their directories.
func (n *Node) awaitClusterID(ctx context.Context) string {
	if n.Server == nil {
		n.awaitDrives(ctx)
		return n.clusterID()
	}

	ctx, cancel := context.WithTimeout(ctx, driveWait)
	defer cancel()
	opened := func() (bool, error) { return n.serverCluster.Load() != nil || n.serverDamage.current() != nil, nil }
	_ = sleep.Until(ctx, 10*time.Millisecond, opened) // after a timeout, the drives decide
	if id := n.serverCluster.Load(); id == nil {
		n.awaitDrives(ctx)
	}
	return n.clusterID()
}

// nameCluster makes the servers of any other cluster refuse a request.
func (n *Node) nameCluster(r *http.Request) {
	if id := n.clusterID(); id != "" {
		r.Header.Set(inventory.HeaderCluster, id)
	}
}
