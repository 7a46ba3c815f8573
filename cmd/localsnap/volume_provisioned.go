package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/internal/bytesize"
)

// nearQuota is the usage, in percent of a quota, from which the user is warned.
const nearQuota = 80

// warnAboutSpace warns, after the volume at path has grown from before bytes, if the user is near a quota
// or if that growth has overprovisioned its disks. Only administrators can see the latter. Later
// commands do not repeat it; status and doctor report it for as long as it lasts.
func (a *access) warnAboutSpace(ctx context.Context, path string, before uint64) {
	if own, err := get(ctx, a, a.api.GetQuota, client.QuotaRequest{User: a.User}); err == nil {
		if q := own.Quota; q.MaxSize > 0 && q.Size >= q.MaxSize/100*nearQuota {
			fmt.Fprintf(a.err, "%s has provisioned %s of a quota of %s\n", plain(q.User), bytesize.About(q.Size), bytesize.Text(q.MaxSize))
		}
		if q := own.Quota; q.MaxUsed > 0 && q.Used != nil && *q.Used >= q.MaxUsed/100*nearQuota {
			fmt.Fprintf(a.err, "%s uses %s of disk space, with a quota of %s\n", plain(q.User), bytesize.About(*q.Used), bytesize.Text(q.MaxUsed))
		}
	}
	reply, err := get(ctx, a, a.api.ListChunkservers, client.ListChunkserversRequest{})
	if err != nil {
		return
	}
	pools, _ := get(ctx, a, a.api.ListPools, client.ListPoolsRequest{}) // without them, there is no warning
	info, err := a.volume(ctx, path)
	if err != nil {
		return
	}
	pool := new(client.Pool)
	if i := slices.IndexFunc(pools.Pools, func(p client.Pool) bool { return p.Name == poolOf(info) }); i >= 0 {
		pool = &pools.Pools[i]
	}
	text, over := doctor.Overprovisioned(reply, pools.Pools, pool.Class)
	added := info.FileLength - min(before, info.FileLength)
	reply.Promised -= min(reply.Promised, added)
	pool.Promised -= min(pool.Promised, added)
	if _, already := doctor.Overprovisioned(reply, pools.Pools, pool.Class); over && !already {
		fmt.Fprintf(a.err, "%s: writes fail when the disks are full. From now on, only localsnap status and doctor report this.\n", plain(text))
	}
}
