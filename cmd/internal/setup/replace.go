package setup

import (
	"cmp"
	"context"
	"fmt"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
)

// AddReplacement is [Machine.AddDrive] for a drive that replaces the one with the name old. It returns the
// name under which the caller must remove that one from the cluster, or "" if it is gone.
func (m Machine) AddReplacement(ctx context.Context, old, path, class string) (string, error) {
	n, err := m.connect(ctx)
	if err != nil {
		return "", err
	}
	replaced, err := n.findOld(old)
	if err != nil {
		return "", err
	}
	if err := n.add(ctx, path, cmp.Or(class, replaced.Class), replaced); err != nil {
		return "", err
	}
	reply, err := m.Leader.Nodes(ctx)
	if listed := FindDrive(reply, func(_ string, d client.Drive) bool { return replaced.is(d) }); listed != nil {
		return listed.Name, nil
	}
	return "", err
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
	listed := FindDrive(n.cluster, func(node string, d client.Drive) bool { return node == n.status.Node && old.is(d) })
	if r == nil && listed == nil {
		return nil, fmt.Errorf("this node, %s, has no drive %s: see localsnap drive list, and run the command on the drive's machine", n.status.Node, name)
	}
	if listed != nil {
		old.Store, old.Class = cmp.Or(old.Store, listed.Store), cmp.Or(old.Class, listed.Class)
	}
	return old, nil
}
