package actions

import (
	"context"
	"io"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/internal/admission"
	"github.com/localsnap/localsnap/api/internal/apierror"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cluster"
)

// Metadata is the handlers' access to the cluster. api.Metadata has the same methods, and documents them.
type Metadata interface {
	cluster.Membership
	admission.Leader

	Leader() (apiAddress string, self, known bool)
	Strangers() ([]cluster.Stranger, error)
	Gateways() (map[string]cluster.Gateway, error)
	Verify(context.Context) (map[chunk.CopysetID]cluster.Verdict, error)
	Diff(ctx context.Context, root chunk.VolumeID, view, base *chunk.View, from, until uint32) (chunk.Diff, error)
	Taken() (by map[string]uint64, known bool)
	Backup(context.Context, io.Writer) error
}

// nodeKeeper is a Metadata that knows the cluster's nodes. See coordinator.Coordinator.
type nodeKeeper interface {
	Nodes() (inventory.Status, error)
	StartJob(context.Context, inventory.Job) error
}

func keeperOf(m Metadata) (nodeKeeper, error) {
	keeper, ok := m.(nodeKeeper)
	if !ok {
		return nil, apierror.New(client.NotSupported, "this server does not track nodes")
	}
	return keeper, nil
}

// reply is any reply type of package client.
type reply = interface{ Head() *client.Reply }
