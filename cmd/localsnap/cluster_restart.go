package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cmd/internal/setup"
)

// restartOutage is for how long cluster restart waits for a server that it has restarted.
const restartOutage = 5 * time.Minute

type clusterRestart struct {
	Backup     string `placeholder:"FILE" help:"File for the metadata backup. Default: localsnap-metadata-TIME in the current directory."`
	AllowPause bool   `help:"Accept that I/O or the API pauses while a node is down."`
	Cancel     bool   `help:"Restart no further node."`
}

func (*clusterRestart) Help() string {
	return `Saves a metadata backup, and restarts the nodes one at a time, the leader last. Each waits until the replicas of the one
before are in sync. After you have installed a new package on all machines, this is the upgrade. It refuses a
cluster whose previous upgrade is unfinished. The restart stops at the
first node that does not return within five minutes. If the command is interrupted, the restart continues. For example:

  localsnap cluster restart`
}

func (c *clusterRestart) Run(ctx context.Context, a *access) error {
	before, err := get(ctx, a, a.api.ListNodes, client.ListNodesRequest{})
	if err != nil {
		return err
	}
	if c.Cancel {
		if err := tell(ctx, a, a.api.RestartCluster, client.RestartClusterRequest{Cancel: true}); err != nil {
			return err
		}
		return a.say(struct{}{}, "no further node will be restarted")
	}
	if r := before.Restart; r == nil || len(r.Pending) == 0 || r.Failure != "" {
		if err := c.begin(ctx, a); err != nil {
			return err
		}
	}
	return c.follow(ctx, a)
}

// begin checks that the restart can begin, saves the backup, and begins it.
func (c *clusterRestart) begin(ctx context.Context, a *access) error {
	if err := checkUpgradable(ctx, a); err != nil {
		return err
	}
	if err := tell(ctx, a, a.api.RestartCluster, client.RestartClusterRequest{AllowPause: c.AllowPause, DryRun: true}); err != nil {
		return err
	}
	quiet := *a
	quiet.out, quiet.JSON = a.err, false
	backup := clusterBackup{File: cmp.Or(c.Backup, "localsnap-metadata-"+time.Now().Format("20060102-150405"))}
	if _, err := os.Lstat(backup.File); err == nil {
		return fmt.Errorf("%s exists: choose another name with --backup", backup.File)
	}
	if err := backup.Run(ctx, &quiet); err != nil {
		return err
	}
	return tell(ctx, a, a.api.RestartCluster, client.RestartClusterRequest{AllowPause: c.AllowPause})
}

func (c *clusterRestart) follow(ctx context.Context, a *access) error {
	var last client.NodesReply
	examine := func(reply client.NodesReply) (jobProgress, error) {
		last = reply
		switch r := reply.Restart; {
		case r == nil:
			return jobProgress{}, errors.New("the restart has ended with a restore of the metadata")
		case r.Failure != "":
			return jobProgress{}, fmt.Errorf("the restart has stopped: %s; not finished: %s; run localsnap doctor, and then repeat the command", r.Failure, strings.Join(r.Pending, ", "))
		default:
			return jobProgress{left: len(r.Pending), waiting: r.Waiting, done: len(r.Pending) == 0}, nil
		}
	}
	if err := (nodeJob{what: "the restart", again: "cluster restart", outage: restartOutage, examine: examine}).follow(ctx, a); err != nil {
		return err
	}
	if err := warnOfOthers(ctx, a, last); err != nil {
		return err
	}
	return a.say(last.Restart, "restarted %s", strings.Join(last.Restart.Done, ", "))
}

// warnOfOthers names the services that a restart has not reached, or that run another version than the
// node that was restarted last.
func warnOfOthers(ctx context.Context, a *access, nodes client.NodesReply) error {
	done, newest := nodes.Restart.Done, ""
	if n := findNode(nodes, done[len(done)-1]); n != nil {
		newest = n.Version
	}
	for _, n := range nodes.Nodes {
		switch {
		case n.State == client.NodeRetired:
		case !slices.Contains(done, n.Name):
			fmt.Fprintf(a.err, "warning: %s (version %s) cannot be told to restart: run systemctl restart %s there, or restart its separate roles\n", plain(n.Name), plain(cmp.Or(n.Version, "unknown")), setup.Unit)
		case n.Version != newest:
			fmt.Fprintf(a.err, "warning: node %s runs version %s, not %s: install the same package everywhere\n", plain(n.Name), plain(n.Version), plain(newest))
		}
		warnOfOutdated(a.err, n)
	}
	attachments, err := get(ctx, a, a.api.ListAttachments, client.ListAttachmentsRequest{})
	if err != nil {
		return err
	}
	for _, g := range attachments.Gateways {
		listed := slices.ContainsFunc(nodes.Nodes, func(n client.Node) bool { return n.Gateway == g.ID })
		separate := !listed && !strings.HasPrefix(g.ID, inventory.ServerGatewayPrefix)
		if separate && g.Version != newest {
			fmt.Fprintf(a.err, "warning: the gateway at %s runs version %s: run systemctl restart localsnap-gateway there\n", plain(cmp.Or(g.Host, "the leader's machine")), plain(g.Version))
		}
	}
	if len(attachments.Reservations) > 0 {
		fmt.Fprintln(a.err, "note: on machines that have attached disks but run no node, localsnap-disks and localsnap-docker keep their version until you restart them")
	}
	return nil
}

// warnOfOutdated names the other services on a node's machine that predate the installed program.
func warnOfOutdated(w io.Writer, n client.Node) {
	for _, unit := range n.Outdated {
		fmt.Fprintf(w, "warning: %s on %s still runs the old version: run systemctl restart %s there\n", plain(unit), plain(n.Name), argument(unit))
	}
}
