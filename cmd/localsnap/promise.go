package main

import (
	"context"
	"fmt"

	"github.com/localsnap/localsnap/api/bytesize"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
)

// nearQuota is the usage, in percent of a quota, from which the user is warned.
const nearQuota = 80

// mindRoom warns, after the volume at path has grown from before bytes, if the user is near a quota
// or if that growth has overprovisioned the cluster. Only administrators can see the latter. Later
// commands do not repeat it; status and doctor report it for as long as it lasts.
func (a *access) mindRoom(ctx context.Context, path string, before uint64) {
	if own, err := get(ctx, a, a.api.GetQuota, client.QuotaRequest{User: a.User}); err == nil {
		if q := own.Quota; q.MaxSize > 0 && q.Size >= q.MaxSize/100*nearQuota {
			fmt.Fprintf(a.err, "%s has provisioned %s of a quota of %s\n", plain(q.User), bytesize.Text(q.Size), bytesize.Text(q.MaxSize))
		}
		if q := own.Quota; q.MaxUsed > 0 && q.Used != nil && *q.Used >= q.MaxUsed/100*nearQuota {
			fmt.Fprintf(a.err, "%s uses %s of disk space, with a quota of %s\n", plain(q.User), bytesize.About(*q.Used), bytesize.Text(q.MaxUsed))
		}
	}
	reply, err := get(ctx, a, a.api.ListChunkservers, client.ListChunkserversRequest{})
	if err != nil {
		return
	}
	text, over := doctor.Overpromised(reply)
	if !over {
		return
	}
	if info, err := a.volume(ctx, path); err == nil {
		reply.Promised -= min(reply.Promised, info.FileLength-min(before, info.FileLength))
	}
	if _, already := doctor.Overpromised(reply); !already {
		fmt.Fprintf(a.err, "%s: writes fail when the disks are full. From now on, only localsnap status and doctor report this.\n", text)
	}
}
