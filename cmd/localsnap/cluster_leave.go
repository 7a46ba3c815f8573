package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/node/setup"
)

// warnOfLeave names the programs that will need a credential on the node that loses a server. Until now, they
// have reached the cluster through that server's admin socket.
func (a *access) warnOfLeave(ctx context.Context, server string) error {
	reply, err := get(ctx, a, a.api.ListNodes, client.ListNodesRequest{})
	if err != nil {
		return err
	}

	i := slices.IndexFunc(reply.Nodes, func(n client.Node) bool { return n.Server == server && n.Reports })
	if i >= 0 {
		fmt.Fprintln(a.err, "warning:", leaveWarning(reply.Nodes[i]))
	}
	return nil
}

func leaveWarning(n client.Node) string {
	programs, runner := "commands", ""
	if n.Gateway != "" {
		programs, runner = "commands, disks that are attached at boot, and the Docker and Proxmox plugins", " It runs no more backup jobs or moves."
	}
	return fmt.Sprintf("node %s stays without a server.%s With TLS, %s there need a credential: copy the output of localsnap cert user to %s on that node",
		plain(n.Name), runner, programs, setup.Installed().UserDir())
}
