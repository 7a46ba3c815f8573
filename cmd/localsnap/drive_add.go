package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"time"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/node/drivesetup"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/fsm"
)

// nodeDirs holds the flags that locate this machine's node.
type nodeDirs struct {
	ConfigDir string `env:"LOCALSNAP_CONFIG_DIR" default:"/etc/localsnap" placeholder:"DIR" help:"The node's configuration directory. Default: ${default} (env ${env})."`
	DataDir   string `env:"LOCALSNAP_DATA_DIR" default:"/var/lib/localsnap" placeholder:"DIR" help:"The node's --data directory. Default: ${default} (env ${env})."`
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
	Timeout  time.Duration `default:"1m" help:"How long to wait for the leader, and then for the drive. Default: ${default}."`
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
	return `Run it as root on the drive's machine. It formats a blank device with ext4, mounts it now and at each boot, and starts to
use it. A directory must be empty. An intact store of this cluster, as from a dead machine, is adopted with its
replicas. The drive gets the node's journal device if that is clearly faster. An interrupted command can be repeated.
For example:

  localsnap drive add /dev/sdc --class hdd`
}

func (c *driveAdd) Run(ctx context.Context, k *kong.Context) error {
	m, _, err := c.machine(k, c.wiping, "drive add", c.Timeout)
	if err != nil {
		return err
	}
	return m.AddDrive(ctx, c.Path, c.Class)
}

// driveMount is what localsnap-drives.service runs.
type driveMount struct {
	nodeDirs `embed:""`
}

func (c *driveMount) Run(ctx context.Context, k *kong.Context) error {
	m, err := setup.Dirs(c.nodeDirs).DriveSetup()
	if err != nil {
		return err
	}
	return m.MountAll(ctx, newLog(k.Stderr, slog.LevelInfo))
}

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

func (c *driveReplace) Run(ctx context.Context, k *kong.Context) error {
	m, a, err := c.machine(k, c.wiping, "drive replace", c.Timeout)
	if err != nil {
		return err
	}
	old, err := m.AddReplacement(ctx, c.Old, c.Path, c.Class)
	if err != nil {
		return err
	}
	if old != "" {
		if err := removeDrive(ctx, a, client.RemoveDriveRequest{Name: old, AllowDegraded: c.AllowDegraded}, false); err != nil {
			return err
		}
	}
	mounts, err := m.DriveSetup()
	if err == nil {
		err = mounts.ReleaseRemoved(ctx)
	}
	if err != nil {
		fmt.Fprintln(k.Stderr, "note: the cluster no longer needs the old drive, but it is still mounted. A reboot also releases it.", plain(err.Error()))
	}
	if err := m.ReclaimJournals(ctx); err != nil {
		fmt.Fprintln(k.Stderr, "note: the old drive's journal remains on the journal device.", plain(err.Error()))
	}
	return a.say(nil, "replaced drive %s", c.Old)
}
