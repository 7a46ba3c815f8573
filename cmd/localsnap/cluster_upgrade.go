package main

import (
	"cmp"
	"context"
	"fmt"

	"github.com/dustin/go-humanize/english"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster"
)

// checkUpgradable returns an error if a rolling restart with this version would stop the cluster half way. This version's
// servers serve no requests below the floor format, and refuse the processes that are older than its predecessor.
func checkUpgradable(ctx context.Context, a *access) error {
	old, err := tooOldProcesses(ctx, a)
	if err != nil {
		return err
	}
	if len(old) > 0 {
		return fmt.Errorf("nothing was restarted, because the cluster has %s, and so %w", plain(english.WordSeries(old, "and")), cluster.ErrTooOld)
	}

	caller, err := get(ctx, a, a.api.GetCaller, client.CallerRequest{})
	if err == nil && caller.Format < cluster.FloorFormat {
		return fmt.Errorf("nothing was restarted, because the metadata has format %d, and this version needs %d: the previous upgrade waits for a server that is down. "+
			"Find it with localsnap cluster status, and start it with the version of the others, or remove it with localsnap cluster remove-dead", caller.Format, cluster.FloorFormat)
	}
	return err
}

// tooOldProcesses describes the running servers, drives and gateways with which this version does not work.
func tooOldProcesses(ctx context.Context, a *access) (old []string, err error) {
	servers, serversErr := get(ctx, a, a.api.ListServers, client.ListServersRequest{})
	drives, drivesErr := get(ctx, a, a.api.ListChunkservers, client.ListChunkserversRequest{})
	attachments, gatewaysErr := get(ctx, a, a.api.ListAttachments, client.ListAttachmentsRequest{})

	check := func(process, version string) {
		if cluster.IsTooOld(version) {
			old = append(old, fmt.Sprintf("%s of version %s", process, version))
		}
	}
	for _, s := range servers.Servers {
		check("server "+s.ID, s.Version)
	}
	for _, d := range drives.Chunkservers {
		check("a drive at "+d.Address, d.Version)
	}
	for _, g := range attachments.Gateways {
		check("a gateway at "+cmp.Or(g.Host, "the leader's machine"), g.Version)
	}
	return old, cmp.Or(serversErr, drivesErr, gatewaysErr)
}
