package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/setup"
)

// warnOfLeave says what changes on the node that loses a server. It prints nothing for a separate role.
func (a *access) warnOfLeave(ctx context.Context, server string) error {
	reply, err := get(ctx, a, a.api.ListNodes, client.ListNodesRequest{})
	if err != nil {
		return err
	}

	i := slices.IndexFunc(reply.Nodes, func(n client.Node) bool { return n.Server == server && n.Reports })
	if i < 0 {
		return nil
	}
	for _, warning := range leaveWarnings(reply.Nodes[i], a.clusterUsesTLS(ctx)) {
		a.warn(warning)
	}
	return nil
}

// clusterUsesTLS reports whether the caller has the cluster's CA, or the leader has seen certificates.
func (a *access) clusterUsesTLS(ctx context.Context) bool {
	if a.certificateDir() != "" {
		return true
	}
	watch, _ := get(ctx, a, a.api.GetWatch, client.WatchRequest{}) // only for a warning
	return len(watch.Certificates) > 0
}

func leaveWarnings(n client.Node, usesTLS bool) []string {
	programs, runner := "commands", ""
	if n.Gateway != "" {
		programs, runner = "commands, disks that are attached at boot, and the Docker and Proxmox plugins", ", and runs no more backup jobs or moves"
	}

	warnings := []string{fmt.Sprintf("node %s stays without a server%s; to remove the whole machine: localsnap node retire %s", n.Name, runner, argument(n.Name))}
	if usesTLS { // until now, these programs have used the server's admin socket
		warnings = append(warnings, fmt.Sprintf("with TLS, %s there need a credential: copy the output of localsnap cert user to %s on that node",
			programs, setup.Installed().UserDir()))
	}
	return warnings
}
