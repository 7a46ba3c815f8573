package main

import (
	"cmp"
	"context"
	"encoding/json"
	"os"
	"path"

	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/cmd/internal/proxmox"
)

// proxmoxCmd is private to the Perl module in deploy/proxmox, which is installed in the same version.
type proxmoxCmd struct {
	access `embed:""`
	disks  `embed:""`

	Operation string `arg:"" help:"The operation, such as activate."`
	Directory string `required:"" help:"Directory of the storage's volumes."`
	Storage   string `help:"ID of the storage in Proxmox. Default: the last element of --directory."`
	Pool      string `help:"Pool of new volumes."`
	KeyFile   string `help:"Key of an encrypted storage. The operation add creates it."`

	Volume       string `help:"The volume, as Proxmox names it."`
	Snapshot     string `help:"One of its snapshots."`
	Guest        uint32 `help:"ID of the guest that gets a new or renamed volume."`
	Name         string `help:"Name of that volume."`
	Size         uint64 `help:"Size in bytes."`
	MigratedFrom string `help:"Source node of a live migration."`
	AllowRename  bool   `help:"Import under another name if the volume exists."`

	Config string `env:"LOCALSNAP_PROXMOX_CONFIG" default:"/etc/pve" help:"Where Proxmox's cluster file system is mounted."`
	Fuse   bool   `env:"LOCALSNAP_PROXMOX_FUSE" help:"Attach with nbdfuse, for tests on a kernel without the nbd driver."`
}

func (*proxmoxCmd) Help() string {
	return "The package localsnap-proxmox calls this command. See docs/use/proxmox.md. For example:\n\n  localsnap proxmox status --directory /proxmox"
}

func (c *proxmoxCmd) Run(ctx context.Context, a *access) error {
	c.Gateway = cmp.Or(c.Gateway, gatewaySocket) // even if the node is restarting
	transfers, err := a.transfers(c.Gateway, repository{Waiting: disk.DefaultPatience})
	if err != nil {
		return err
	}
	m := c.machine(a)
	transfers.Frozen = m.Frozen
	s := proxmox.Storage{
		API: a.api, User: a.User, Dir: c.Directory, Pool: c.Pool, KeyFile: c.KeyFile, Disks: m, Fuse: c.Fuse, Transfer: transfers,
		ID: cmp.Or(c.Storage, path.Base(c.Directory)), Config: c.Config, In: os.Stdin, Out: a.out, Notes: a.err,
	}
	defer survivePipe()()
	reply, err := s.Do(ctx, c.Operation, proxmox.Request{
		Volume: c.Volume, Snapshot: c.Snapshot, Guest: c.Guest, Name: c.Name, Size: c.Size, MigratedFrom: c.MigratedFrom, AllowRename: c.AllowRename,
	})
	switch {
	case err != nil:
		return commandError{c.Operation, err}
	case c.Operation == "export": // the stream is the only output
		return nil
	case c.Operation == "activate":
		if err := ensureWatcher(m, a, c.Fuse); err != nil {
			return err
		}
	}
	return json.NewEncoder(a.out).Encode(reply)
}
