package transfer

import (
	"context"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/copyspace"
)

// Restores, imports and updates follow the rule of package copyspace.

// checkSpace returns an error if some bytes do not fit into a pool. It leaves a missing pool to the request
// that creates the volume.
func (c *Cluster) checkSpace(ctx context.Context, pool string, bytes uint64) error {
	if bytes == 0 {
		return nil
	}
	err := send(ctx, c, c.API.PlanCopy, client.PlanCopyRequest{User: c.User, Poolset: pool, Bytes: bytes, Fill: c.Fill})
	if client.Refused(err, client.NotExist) {
		return nil
	}
	return err
}

// claimSpace is checkSpace for a volume that is reserved and marked. Later copies then leave room for it.
// bytes includes those of earlier runs.
func (c *Cluster) claimSpace(ctx context.Context, r client.Reservation, bytes uint64) error {
	return send(ctx, c, c.API.PlanCopy, client.PlanCopyRequest{User: c.User, UUID: r.UUID, Bytes: bytes, Fill: c.Fill})
}

// openCopy returns the device through which a copy writes to a reserved volume.
func (c *Cluster) openCopy(r client.Reservation) *device {
	d := c.open(r.Export())
	d.space = copyspace.NewMeter(func(ctx context.Context, least, most uint64) (uint64, error) {
		granted, err := get(ctx, c, c.API.GrantCopy, client.GrantCopyRequest{User: c.User, UUID: r.UUID, Least: least, Most: most, Fill: c.Fill})
		if client.Refused(err, client.NotExist) { // without the reservation, the gateway rejects the write
			return most, nil
		}
		return granted.Bytes, err
	})
	return d
}
