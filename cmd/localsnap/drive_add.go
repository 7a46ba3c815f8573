package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/node/drives"
	"github.com/localsnap/localsnap/cmd/internal/node/drivesetup"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/inventory"
	"github.com/localsnap/localsnap/internal/poll"
)

// nodeDirs holds the flags that locate this machine's node.
type nodeDirs struct {
	ConfigDir string `env:"LOCALSNAP_CONFIG_DIR" default:"/etc/localsnap" placeholder:"DIR" help:"The node's configuration directory. Default: ${default} (env ${env})."`
	DataDir   string `env:"LOCALSNAP_DATA_DIR" default:"/var/lib/localsnap" placeholder:"DIR" help:"The node's --data directory. Default: ${default} (env ${env})."`
}

func (d nodeDirs) machine() (drivesetup.Machine, error) {
	config, errConfig := filepath.Abs(d.ConfigDir)
	data, errData := filepath.Abs(d.DataDir)
	return drivesetup.Machine{ConfigDir: config, DataDir: data}, cmp.Or(errConfig, errData)
}

// wiping holds the flags that allow a command to erase a drive.
type wiping struct {
	Wipe bool `help:"Show what the drive contains, ask, and erase it. A device that is in use is never erased."`
	Yes  bool `help:"With --wipe, do not ask."`
}

// confirm shows what a plan erases, and asks the operator. cluster is the UUID of this node's, if it has one.
func (w wiping) confirm(ctx context.Context, stderr io.Writer, p *drivesetup.Plan, cluster string) error {
	fmt.Fprintln(stderr, plain(fmt.Sprintf("%v has %s.", p, p.Contents())))
	for _, s := range p.Stores {
		if s.Cluster != "" && s.Cluster != cluster {
			fmt.Fprintf(stderr, "That store belongs to another cluster, %s, which may still need it.\n", s.Cluster)
		} else {
			fmt.Fprintln(stderr, "The leader has confirmed that this cluster does not need that store.")
		}
	}
	switch {
	case w.Yes:
		return nil
	case !isTerminal(os.Stdin):
		return fmt.Errorf("cannot ask whether to erase %s: run the command on a terminal, or add --yes", p.Path())
	}
	return confirm(ctx, os.Stdin, stderr, "Erase "+plain(p.Path())+"?")
}

// newDrive holds the arguments that drive add and drive replace share.
type newDrive struct {
	Path     string `arg:"" name:"device-or-dir" help:"Block device, or existing directory."`
	Class    string `placeholder:"NAME" help:"Kind of drive, such as ssd or hdd. Default: that of the drive that it was or replaces, or else the node's."`
	wiping   `embed:""`
	Timeout  time.Duration `default:"1m" help:"How long to wait for the leader, and then for the chunkserver. Default: ${default}."`
	nodeDirs `embed:""`
}

func (d *newDrive) Validate() error {
	if d.Class == "" {
		return nil
	}
	return fsm.CheckPoolName(d.Class)
}

type driveAdd struct {
	newDrive `embed:""`
}

func (*driveAdd) Help() string {
	return `Run it as root on the drive's machine. It formats a blank device with ext4, mounts it now and at each boot, and starts its
chunkserver. A directory must be empty. An intact store of this cluster, as from a dead machine, is adopted with its
replicas. An interrupted command can be repeated. For example:

  localsnap drive add /dev/sdc --class hdd`
}

func (c *driveAdd) Run(ctx context.Context, k *kong.Context) error {
	n, err := c.connect(ctx, k, "drive add")
	if err != nil {
		return err
	}
	return n.add(ctx, c.newDrive, nil)
}

// driveMount is what localsnap-drives.service runs.
type driveMount struct {
	nodeDirs `embed:""`
}

func (c *driveMount) Run(ctx context.Context, k *kong.Context) error {
	m, err := c.machine()
	if err != nil {
		return err
	}
	return m.MountAll(ctx, newLog(k.Stderr, slog.LevelInfo))
}

// localNode is the running node of this machine, as the drive commands reach it.
type localNode struct {
	machine drivesetup.Machine
	admin   drives.Client
	leader  *access // through the node, which has the certificate

	status  drives.Status     // as of connect
	cluster client.NodesReply // as of connect
}

// connect asks the node and the leader for their state.
func (d newDrive) connect(ctx context.Context, k *kong.Context, command string) (n *localNode, err error) {
	n = new(localNode)
	if n.machine, err = d.machine(); err != nil {
		return nil, err
	}
	n.admin.HTTP = role.AdminClient(n.machine.NodeDir())
	if n.status, err = n.admin.Status(ctx); err != nil {
		return nil, err
	}
	if !n.status.CanAdd {
		return nil, fmt.Errorf("node %s does not have the role chunkserver: join it again with a token that has", n.status.Node)
	}
	if n.leader, err = socketAccess(k, n.machine.NodeDir(), command, d.Timeout); err != nil {
		return nil, err
	}
	n.cluster, err = get(ctx, n.leader, n.leader.api.ListNodes, client.ListNodesRequest{})
	return n, err
}

// socketAccess returns the access to the API through the admin socket in dir.
func socketAccess(k *kong.Context, dir, command string, timeout time.Duration) (a *access, err error) {
	a = &access{Timeout: timeout, out: k.Stdout, err: k.Stderr, command: command}
	a.Socket = filepath.Join(dir, role.AdminSocket)
	a.api, _, err = a.client(nil, k.Stderr)
	return a, err
}

// add makes a device or directory a drive, and waits until it serves. old, if any, is the drive that it replaces.
func (n *localNode) add(ctx context.Context, d newDrive, old *oldDrive) error {
	unlock, err := n.machine.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	status, err := n.admin.Status(ctx) // again, now that no other command can change it
	if err != nil {
		return err
	}
	request := drivesetup.Request{Path: d.Path, Wipe: d.Wipe, Table: status.Table}
	if old != nil {
		request.Replaces = &old.Record
	}
	plan, err := n.machine.Plan(ctx, request)
	if err != nil {
		return err
	}
	if plan.Same && status.At(old.Dir).State == inventory.Serving && !old.Removed {
		return fmt.Errorf("%s is drive %s, which works: name the device that replaces it", plan.Path(), old.name)
	}
	if err := n.approve(ctx, plan, d.wiping); err != nil {
		return err
	}
	if plan.Same {
		if _, err := n.admin.Forget(ctx, old.recorded); err != nil {
			return err
		}
	}
	r, err := plan.Apply(ctx, n.leader.out)
	if err != nil {
		return err
	}
	r.Class = d.Class
	if was := findDrive(n.cluster, func(_ string, d client.Drive) bool { return d.Store == r.Store }); was != nil && r.Store != "" {
		r.Class = cmp.Or(d.Class, was.Class)
	}
	if _, err := n.admin.Add(ctx, r); err != nil {
		return err
	}
	return n.announce(ctx, plan, r.Dir, d.Timeout)
}

// approve checks a plan with the cluster, and with the operator if it erases something.
func (n *localNode) approve(ctx context.Context, p *drivesetup.Plan, w wiping) error {
	switch {
	case p.Action == drivesetup.Keep:
		return nil
	case p.Action == drivesetup.Adopt:
		return checkAdoption(p, n.cluster.Cluster)
	}
	if err := n.checkErase(ctx, p); err != nil || p.Action != drivesetup.Erase {
		return err
	}
	if err := w.confirm(ctx, n.leader.err, p, n.cluster.Cluster); err != nil {
		return err
	}
	return n.checkErase(ctx, p) // another drive may have failed while the operator was asked
}

func (n *localNode) checkErase(ctx context.Context, p *drivesetup.Plan) error {
	for _, s := range p.Stores {
		if s.Cluster != "" && s.Cluster != n.cluster.Cluster {
			continue
		}
		if err := tell(ctx, n.leader, n.leader.api.CheckErase, client.CheckEraseRequest{Store: s.ID}); err != nil {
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
func (n *localNode) announce(ctx context.Context, p *drivesetup.Plan, dir string, timeout time.Duration) error {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var drive drives.Running
	failures := 0
	err := poll.Until(limited, drivePoll, func() (bool, error) {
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
		reply, err := get(limited, n.leader, n.leader.api.ListNodes, client.ListNodesRequest{})
		listed := findDrive(reply, func(_ string, d client.Drive) bool {
			return d.Name == status.Name(drive.Number) && d.Chunkserver != 0 && (d.State == client.DriveOK || d.State == client.DriveRemoving)
		})
		return listed != nil, err
	})
	name := n.status.Name(drive.Number)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		err = fmt.Errorf("the cluster has not admitted it within %v", timeout)
	}
	if err != nil {
		return fmt.Errorf("%s is drive %s, but does not work yet: %w; the node keeps trying, see journalctl -u %s", p.Path(), name, err, nodeUnit)
	}
	if drive.System {
		fmt.Fprintf(n.leader.err, "warning: drive %s is on the system's own file system, which suits only a trial\n", name)
	}
	switch p.Action {
	case drivesetup.Keep:
		return n.leader.say(nil, "%s is already drive %s", p.Path(), name)
	case drivesetup.Adopt:
		return n.leader.say(nil, "added drive %s, with the store that was on %s", name, p.Path())
	}
	return n.leader.say(nil, "added drive %s", name)
}
