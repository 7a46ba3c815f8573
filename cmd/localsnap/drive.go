package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"

	"github.com/alecthomas/kong"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/cmd/internal/node/smart"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/bytesize"
)

type driveCmd struct {
	List    driveList    `cmd:"" help:"List the drives of all nodes, with their use and state."`
	Add     driveAdd     `cmd:"" help:"Format and mount a drive of this machine, and start to use it."`
	Replace driveReplace `cmd:"" help:"Move the replicas of a drive of this machine to a new one, and remove it."`
	Remove  driveRemove  `cmd:"" help:"Move the replicas off a drive, and forget it."`
	Journal driveJournal `cmd:"" help:"Put the journals of this machine's drives on a faster device."`
	Mount   driveMount   `cmd:"" hidden:"" help:"Mount this machine's drives, and wait for those that are absent."`
	Smart   driveSmart   `cmd:"" hidden:"" help:"Read the health of this machine's drives with smartctl, for its node."`
}

type driveSmart struct {
	nodeDirs `embed:""`
}

func (c *driveSmart) Run(ctx context.Context, k *kong.Context) error {
	return smart.Collect(ctx, healthFile(c.DataDir), newLog(k.Stderr, slog.LevelInfo))
}

// healthFile returns where the node with a data directory finds the health of its drives.
func healthFile(data string) string { return filepath.Join(data, "smart", "drives.json") }

type driveList struct {
	access `embed:""`
}

func (*driveList) Help() string {
	return `A drive's name, such as m3:2, is permanent. Its device can change with a reboot. Separate roles and nodes of older
versions do not report their drives, which are then named after their host and chunkserver ID, such as m3:c6. JOURNAL
names the drive's journal device, if it has one. For example:

  localsnap drive list`
}

func (*driveList) Run(ctx context.Context, a *access) error {
	reply, err := get(ctx, a, a.api.ListNodes, client.ListNodesRequest{})
	if err != nil {
		return err
	}
	drives, nodes := []client.Drive{}, []string{}
	for _, n := range reply.Nodes {
		for _, d := range n.Drives {
			drives, nodes = append(drives, d), append(nodes, n.Name)
		}
	}
	return a.show(drives, func(w io.Writer) error {
		return table(w, "DRIVE\tNODE\tDEVICE\tMODEL\tSERIAL\tCLASS\tUSED\tFREE\tSTATE\tLAST ERROR\tWEAR\tJOURNAL\tHEALTH", len(drives), func(i int) row {
			d := drives[i]
			used, free := "-", "-"
			if d.Used+d.Free > 0 {
				used, free = bytesize.About(d.Used), bytesize.About(d.Free)
			}
			return row{
				d.Name, nodes[i], driveDevice(d), cmp.Or(d.Model, "-"), cmp.Or(d.Serial, "-"), cmp.Or(d.Class, fsm.DefaultClass),
				used, free, driveState(d), cmp.Or(d.LastError, "-"), driveWear(d), journalDevice(d), driveHealth(d),
			}
		})
	})
}

func driveDevice(d client.Drive) string {
	device := cmp.Or(d.Device, d.Dir, "-")
	if d.System {
		return device + " (system)"
	}
	return device
}

func driveWear(d client.Drive) string {
	if d.Health == nil || d.Health.Wear == nil {
		return "-"
	}
	return fmt.Sprint(*d.Health.Wear, "%")
}

func driveHealth(d client.Drive) string {
	switch {
	case d.Health == nil:
		return "unknown"
	case doctor.Failing(d):
		return "failing"
	}
	return "good"
}

func journalDevice(d client.Drive) string {
	j := d.Journal
	if j == nil {
		return "-"
	}
	device := cmp.Or(j.Device, j.Dir, "unknown")
	if j.State != client.JournalOK {
		return fmt.Sprintf("%s (%s)", device, j.State)
	}
	return device
}

func driveState(d client.Drive) string {
	if d.Waiting != "" {
		return fmt.Sprintf("%s: %s", d.State, d.Waiting)
	}
	return string(d.State)
}

type driveRemove struct {
	Name          string `arg:"" placeholder:"DRIVE" help:"Name from localsnap drive list, such as m3:2."`
	AllowDegraded bool   `help:"Accept fewer replicas, or replicas that share a machine. The write minimum always remains."`
	Confirm       bool   `help:"Continue although the drive may have the last copy of data that is unreadable on the others."`
	Cancel        bool   `help:"Cancel the removal, and return the drive to service."`
	access        `embed:""`
}

func (*driveRemove) Help() string {
	return `The leader copies each replica to another drive, or rebuilds it if this drive is dead. It then stops the drive's chunkserver
and forgets the drive. Nothing is erased. The command first checks that the other drives can take the replicas. If it is
interrupted, the removal continues. For example:

  localsnap drive remove m3:2`
}

func (c *driveRemove) Run(ctx context.Context, a *access) error {
	request := client.RemoveDriveRequest{Name: c.Name, AllowDegraded: c.AllowDegraded, Cancel: c.Cancel}
	if c.Cancel {
		if err := tell(ctx, a, a.api.RemoveDrive, request); err != nil {
			return err
		}
		return a.say(struct{ Name string }{c.Name}, "drive %s stays in service", c.Name)
	}
	if err := removeDrive(ctx, a, request, c.Confirm); err != nil {
		return err
	}
	return a.say(struct{ Name string }{c.Name}, "removed drive %s; its data is not erased", c.Name)
}

// removeDrive requests the removal of a drive, and shows its progress until the drive is gone. discard
// gives up the last copies that it may have.
func removeDrive(ctx context.Context, a *access, r client.RemoveDriveRequest, discard bool) error {
	before, err := get(ctx, a, a.api.ListNodes, client.ListNodesRequest{})
	if err != nil {
		return err
	}
	named := setup.FindDrive(before, func(node string, d client.Drive) bool {
		return d.Name == r.Name || d.Store == r.Name || fmt.Sprintf("%s:c%d", node, d.Chunkserver) == r.Name
	})
	if named == nil { // it does not exist, or had been removed
		return tell(ctx, a, a.api.RemoveDrive, r)
	}
	last := removal{
		DiscardLastCopiesRequest: client.DiscardLastCopiesRequest{ID: named.Chunkserver, Confirm: discard},
		what:                     "the removal of drive " + named.Name, command: "drive remove " + argument(named.Name),
	}
	if err := last.check(ctx, a); err != nil {
		return err
	}
	if err := tell(ctx, a, a.api.RemoveDrive, r); err != nil {
		return err
	}
	// A new drive may take the name, and the store may be listed on a second node.
	same := func(_ string, d client.Drive) bool {
		return d.Address == named.Address && d.Store == named.Store || d.Name == named.Name && (d.Store == "" || named.Store == "")
	}
	examine := func(reply client.NodesReply) (jobProgress, error) {
		switch d := setup.FindDrive(reply, same); {
		case d == nil:
			return jobProgress{done: true}, nil
		case d.State != client.DriveRemoving:
			return jobProgress{}, fmt.Errorf("the removal of drive %s was canceled", named.Name)
		case d.Waiting != "":
			return jobProgress{left: d.Replicas, waiting: d.Waiting}, last.checkStopped(ctx, a)
		default:
			return jobProgress{left: d.Replicas}, nil
		}
	}
	return nodeJob{what: last.what, again: "drive list", examine: examine}.follow(ctx, a)
}
