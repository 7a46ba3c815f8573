package main

import (
	"cmp"
	"context"
	"fmt"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
)

type driveReplace struct {
	Old           string `arg:"" help:"Name of one of this node's drives, such as m3:2."`
	newDrive      `embed:""`
	AllowDegraded bool `help:"Remove the old drive even if some data then has fewer replicas, or replicas on fewer machines."`
}

func (*driveReplace) Help() string {
	return `Run it as root on the drive's machine. It adds the new drive as localsnap drive add does, waits until the replicas have
moved, and removes the old drive, which may be dead. The move continues if you interrupt the command.

To empty and refill a drive whose store cannot start, name its own device, with --wipe. The leader must confirm that its
data has in-sync replicas elsewhere. For example:

  localsnap drive replace m3:2 /dev/sdd`
}

// oldDrive is a drive that is being replaced.
type oldDrive struct {
	name          string
	drives.Record               // with the store that the cluster knows, if the node has never seen it
	recorded      drives.Record // as the node has it; zero if only the cluster knows the drive
}

// is reports whether d is the drive. Its name can change when the node stops reporting it.
func (o *oldDrive) is(d client.Drive) bool {
	if o.Store != "" {
		return d.Store == o.Store
	}
	return d.Name == o.name
}

// findOld returns one of the node's drives. It may have been removed by an earlier run of the command.
func (n *localNode) findOld(name string) (*oldDrive, error) {
	old := &oldDrive{name: name}
	r := n.status.Table.Find(func(r drives.Record) bool { return r.Number != 0 && n.status.Name(r.Number) == name })
	if r != nil {
		old.Record, old.recorded = *r, *r
	}
	listed := findDrive(n.cluster, func(node string, d client.Drive) bool { return node == n.status.Node && old.is(d) })
	if r == nil && listed == nil {
		return nil, fmt.Errorf("this node, %s, has no drive %s: see localsnap drive list, and run the command on the drive's machine", n.status.Node, name)
	}
	if listed != nil {
		old.Store, old.Class = cmp.Or(old.Store, listed.Store), cmp.Or(old.Class, listed.Class)
	}
	return old, nil
}

func (c *driveReplace) Run(ctx context.Context, k *kong.Context) error {
	n, err := c.connect(ctx, k, "drive replace")
	if err != nil {
		return err
	}
	old, err := n.findOld(c.Old)
	if err != nil {
		return err
	}
	c.Class = cmp.Or(c.Class, old.Class)
	if err := n.add(ctx, c.newDrive, old); err != nil {
		return err
	}
	reply, err := get(ctx, n.leader, n.leader.api.ListNodes, client.ListNodesRequest{})
	if err != nil {
		return err
	}
	if listed := findDrive(reply, func(_ string, d client.Drive) bool { return old.is(d) }); listed != nil {
		if err := removeDrive(ctx, n.leader, client.RemoveDriveRequest{Name: listed.Name, AllowDegraded: c.AllowDegraded}); err != nil {
			return err
		}
	}
	if err := n.machine.ReleaseRemoved(ctx); err != nil {
		fmt.Fprintln(k.Stderr, "warning: the old drive is still mounted:", plain(err.Error()))
	}
	return n.leader.say(nil, "replaced drive %s", c.Old)
}
