package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
	"github.com/localsnap/localsnap/cmd/internal/node/drivesetup"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/internal/sleep"
)

// AddDrive makes a device or directory a drive of the running node, and waits until it serves. The class may be empty.
func (m Machine) AddDrive(ctx context.Context, path, class string) error {
	n, err := m.connect(ctx)
	if err != nil {
		return err
	}
	return n.add(ctx, path, class, nil)
}

// localNode is the running node of this machine, as the drive commands reach it.
type localNode struct {
	Machine
	mounts drivesetup.Machine
	admin  drives.Client

	status  drives.Status     // as of connect, or of the latest refresh
	cluster client.NodesReply // as of connect
}

// connect asks the node and the leader for their state.
func (m Machine) connect(ctx context.Context) (n *localNode, err error) {
	n = &localNode{Machine: m}
	if n.mounts, err = m.DriveSetup(); err != nil {
		return nil, err
	}
	n.admin.HTTP = role.AdminClient(n.mounts.NodeDir())
	if n.status, err = n.admin.Status(ctx); err != nil {
		return nil, err
	}
	if !n.status.CanAdd {
		return nil, fmt.Errorf("node %s does not have the role chunkserver: join it again with a token that has", n.status.Node)
	}
	n.cluster, err = n.Leader.Nodes(ctx)
	return n, err
}

// add makes a device or directory a drive, and waits until it serves. old, if any, is the drive that it replaces.
func (n *localNode) add(ctx context.Context, path, class string, old *oldDrive) error {
	unlock, err := n.mounts.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	status, err := n.admin.Status(ctx) // again, now that no other command can change it
	if err != nil {
		return err
	}
	request := drivesetup.Request{Path: path, Wipe: n.Wipe, Table: status.Table}
	if old != nil {
		request.Replaces = &old.Record
	}
	plan, err := n.mounts.Plan(ctx, request)
	if err != nil {
		return err
	}
	if plan.Same && status.At(old.Dir).State == inventory.Serving && !old.Removed {
		return fmt.Errorf("%s is drive %s, which works: name the device that replaces it", plan.Path(), old.name)
	}
	if err := n.approve(ctx, plan); err != nil {
		return err
	}
	if plan.Same {
		if _, err := n.admin.Forget(ctx, old.recorded); err != nil {
			return err
		}
	}
	r, err := plan.Apply(ctx, n.Out)
	if err != nil {
		return err
	}
	r.Class = class
	if was := FindDrive(n.cluster, func(_ string, d client.Drive) bool { return d.Store == r.Store }); was != nil && r.Store != "" {
		r.Class = cmp.Or(class, was.Class)
	}
	if _, err := n.admin.Add(ctx, r); err != nil {
		return err
	}
	if err := n.announce(ctx, plan, r.Dir); err != nil {
		return err
	}
	if err := n.offerJournalDevice(ctx, r.Dir); err != nil {
		n.note("the drive holds its own journal: %v", err)
	}
	return nil
}

// approve checks a plan with the cluster, and with the operator if it erases something.
func (n *localNode) approve(ctx context.Context, p *drivesetup.Plan) error {
	switch {
	case p.Action == drivesetup.Keep:
		return nil
	case p.Action == drivesetup.Adopt:
		return n.approveAdoption(ctx, p)
	}
	if err := n.checkErase(ctx, p); err != nil || p.Action != drivesetup.Erase {
		return err
	}
	if err := n.ConfirmErase(ctx, p, n.cluster.Cluster); err != nil {
		return err
	}
	return n.checkErase(ctx, p) // another drive may have failed while the operator was asked
}

// approveAdoption asks the leader, because a node has records only of its own removed drives.
func (n *localNode) approveAdoption(ctx context.Context, p *drivesetup.Plan) error {
	if err := checkAdoption(p, n.cluster.Cluster); err != nil || p.Stores[0].Cluster == "" {
		return err
	}

	err := n.Leader.CheckAdopt(ctx, p.Stores[0].ID)
	if client.Refused(err, client.InvalidStatus) {
		return fmt.Errorf("%v has the store of a drive which was removed from the cluster: to erase it, repeat with --wipe", p)
	}
	return err
}

func (n *localNode) checkErase(ctx context.Context, p *drivesetup.Plan) error {
	for _, s := range p.Stores {
		if s.Cluster != "" && s.Cluster != n.cluster.Cluster {
			continue
		}
		if err := n.Leader.CheckErase(ctx, s.ID); err != nil {
			return fmt.Errorf("%s was not changed: %w", p.Path(), err)
		}
	}
	return nil
}

// checkAdoption returns an error if the store that a plan adopts belongs to another cluster than the given one.
func checkAdoption(p *drivesetup.Plan, cluster string) error {
	if other := p.Stores[0].Cluster; other != "" && other != cluster {
		return fmt.Errorf("%v has the store of another cluster, %s: to erase it, repeat with --wipe", p, other)
	}
	return nil
}

const (
	// drivePoll is the interval at which a new drive's state is checked.
	drivePoll = 100 * time.Millisecond
	// driveFailures is how many checks may find a new drive failed or missing before the command fails.
	driveFailures = 50
)

// announce waits until the drive in dir serves and the leader lists it, and prints the result.
func (n *localNode) announce(ctx context.Context, p *drivesetup.Plan, dir string) error {
	limited, cancel := context.WithTimeout(ctx, n.Timeout)
	defer cancel()
	var drive drives.Running
	var listed *client.Drive
	failures := 0
	err := sleep.Until(limited, drivePoll, func() (bool, error) {
		status, err := n.admin.Status(limited)
		if err != nil {
			return false, err
		}
		drive = status.At(dir)
		if drive.State == inventory.Failed || drive.State == inventory.Missing {
			failures++
		}
		if failures > driveFailures {
			return false, errors.New(drive.Error)
		}
		if !drive.Joined {
			return false, nil
		}
		reply, err := n.Leader.Nodes(limited)
		listed = FindDrive(reply, func(_ string, d client.Drive) bool {
			return d.Name == status.Name(drive.Number) && d.Chunkserver != 0 && (d.State.Works() || d.State == client.DriveRemoving)
		})
		return listed != nil, err
	})
	name := n.status.Name(drive.Number)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		err = fmt.Errorf("the cluster has not admitted it within %v", n.Timeout)
	}
	if err != nil {
		return fmt.Errorf("%s is drive %s, but does not work yet: %w; the node keeps trying, see journalctl -u %s", p.Path(), name, err, Unit)
	}
	if drive.System {
		fmt.Fprintf(n.Err, "warning: drive %s is on the system's own file system, which suits only a trial\n", name)
	}
	fmt.Fprint(n.Err, mixedClassWarning(n.cluster, *listed, p.Path()))
	switch p.Action {
	case drivesetup.Keep:
		return n.say("%s is already drive %s", p.Path(), name)
	case drivesetup.Adopt:
		return n.say("added drive %s, with the store that was on %s", name, p.Path())
	}
	return n.say("added drive %s", name)
}

// FindDrive returns the first drive that matches, or nil.
func FindDrive(reply client.NodesReply, matches func(node string, d client.Drive) bool) *client.Drive {
	for _, n := range reply.Nodes {
		for _, d := range n.Drives {
			if matches(n.Name, d) {
				return &d
			}
		}
	}
	return nil
}
