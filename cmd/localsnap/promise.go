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

// mindRoom warns, after a command that provisions space, if the user is near a quota or the cluster
// is overprovisioned. Only administrators can see the latter.
func (a *access) mindRoom(ctx context.Context) {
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
	if text, over := doctor.Overpromised(reply); over {
		fmt.Fprintf(a.err, "%s: writes fail when the disks are full\n", text)
	}
}
