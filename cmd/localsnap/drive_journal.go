package main

import (
	"context"
	"errors"
	"time"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/cmd/internal/setup"
)

type driveJournal struct {
	Operands []string `arg:"" optional:"" name:"device-or-drive" help:"A block device or an empty directory, unless --remove or --lost is given. Then drives of this node, such as m3:2. Default: all."`
	Remove   bool     `xor:"form" help:"Move the journals back to their drives, and release the device."`
	Lost     bool     `xor:"form" help:"Start the drives whose journals are permanently lost, from their last checkpoints. Nothing is erased."`
	Confirm  bool     `help:"Continue although no other machine may have the writes in a journal."`
	wiping   `embed:""`
	Timeout  time.Duration `default:"1m" help:"How long to wait for the leader, and then for each drive to start. Default: ${default}."`
	nodeDirs `embed:""`
}

func (*driveJournal) Help() string {
	return `Run it as root on the drives' machine. A commit waits for the drive's journal, so one fast SSD speeds up the commits of
several slow drives. The command measures the device and the drives, and refuses a device that is not clearly faster. It
formats and mounts the device like a drive, and moves the journals there while the drives serve. Each takes 1 GiB. Name
another device to move them again. An interrupted command can be repeated.

If the device fails, its drives stop. After --lost, they get their latest writes from the other replicas. For example:

  localsnap drive journal /dev/nvme0n1
  localsnap drive journal /var/lib/journals m3:1 m3:2
  localsnap drive journal --remove`
}

func (c *driveJournal) Validate() error {
	needsDevice := !c.Remove && !c.Lost
	switch {
	case needsDevice && len(c.Operands) == 0:
		return errors.New("name a device or directory for the journals, or give --remove or --lost")
	case !needsDevice && c.Wipe:
		return errors.New("--wipe cannot be combined with --remove or --lost")
	}
	return nil
}

func (c *driveJournal) Run(ctx context.Context, k *kong.Context) error {
	m, _, err := c.machine(k, c.wiping, "drive journal", c.Timeout)
	if err != nil {
		return err
	}
	request := setup.JournalRequest{Drives: c.Operands, Confirm: c.Confirm}
	switch {
	case c.Remove:
		return m.RemoveJournalDevice(ctx, request)
	case c.Lost:
		return m.ConfirmLostJournals(ctx, request)
	}
	request.Drives = c.Operands[1:]
	return m.UseJournalDevice(ctx, c.Operands[0], request)
}
