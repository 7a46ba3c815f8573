package transfer

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/sleep"
	"github.com/localsnap/localsnap/internal/copyspace"
)

// Restores, imports and updates follow the rule of package copyspace, unless the leader predates it.

// checkSpace returns an error if some bytes do not fit into a pool. It leaves a missing pool to the request
// that creates the volume.
func (c *Cluster) checkSpace(ctx context.Context, pool string, bytes uint64) error {
	if bytes == 0 {
		return nil
	}
	err := send(ctx, c, c.API.PlanCopy, client.PlanCopyRequest{User: c.User, Poolset: pool, Bytes: bytes, Fill: c.Fill})
	if unsupported(err) || client.Refused(err, client.NotExist) {
		return nil
	}
	return err
}

// claimSpace is checkSpace for a volume that is reserved and marked. Later copies then leave room for it.
// bytes includes those of earlier runs.
func (c *Cluster) claimSpace(ctx context.Context, r client.Reservation, bytes uint64) error {
	err := send(ctx, c, c.API.PlanCopy, client.PlanCopyRequest{User: c.User, UUID: r.UUID, Bytes: bytes, Fill: c.Fill})
	if unsupported(err) {
		return nil
	}
	return err
}

// openCopy returns the device through which a copy writes to a reserved volume.
func (c *Cluster) openCopy(r client.Reservation) *device {
	d := c.open(r.Export())
	d.space = copyspace.NewMeter(func(ctx context.Context, least, most uint64) (uint64, error) {
		granted, err := get(ctx, c, c.API.GrantCopy, client.GrantCopyRequest{User: c.User, UUID: r.UUID, Least: least, Most: most, Fill: c.Fill})
		if unsupported(err) || client.Refused(err, client.NotExist) { // without the reservation, the gateway rejects the write
			return most, nil
		}
		return granted.Bytes, err
	})
	return d
}

const (
	// freeingStep is longer than the interval at which drives return the space of deleted data.
	freeingStep    = 4 * time.Second
	maxFreeingTime = time.Minute
)

// awaitFreedSpace waits while the free space of a pool grows.
func (c *Cluster) awaitFreedSpace(ctx context.Context, pool string) {
	ctx, cancel := context.WithTimeout(ctx, maxFreeingTime)
	defer cancel()
	free := func() uint64 {
		found, _ := c.API.ListPools(ctx, client.ListPoolsRequest{}) // a failure ends the wait
		if i := slices.IndexFunc(found.Pools, func(p client.Pool) bool { return p.Name == cmp.Or(pool, defaultPool) }); i >= 0 {
			return found.Pools[i].Free
		}
		return 0
	}
	for before := free(); sleep.For(ctx, freeingStep) == nil; {
		now := free()
		if now <= before {
			return
		}
		before = now
	}
}
