package main

import (
	"context"
	"log/slog"
	"path/filepath"

	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/cmd/internal/docker"
	"github.com/localsnap/localsnap/internal/durable"
	"github.com/localsnap/localsnap/internal/local"
)

type dockerCmd struct {
	access `embed:""`
	disks  `embed:""`

	Listen    string `default:"/run/docker/plugins/localsnap.sock" placeholder:"PATH" help:"Unix socket of the plugin. Its name without .sock is the driver name. Default: ${default}."`
	Directory string `default:"/docker" help:"Cluster directory of the volumes. Engines that share it see the same volumes. Default: ${default}."`
	Data      string `default:"/var/lib/localsnap/docker" placeholder:"DIR" help:"Local directory for mount points and the plugin's state. Default: ${default}."`
	Fuse      bool   `help:"Use nbdfuse and loop devices instead of the nbd kernel module; see localsnap attach --help."`
}

func (*dockerCmd) Help() string {
	return `The Debian package runs the plugin as the service localsnap-docker. Examples:

  docker volume create -d localsnap -o size=10G db
  docker volume create -d localsnap -o from=/docker/db@monday yesterday
  docker run --mount type=volume,volume-driver=localsnap,src=db,dst=/var/lib/postgresql/data postgres

The plugin can be restarted while containers run. See docs/use/docker.md for the volume options and for Podman.`
}

func (c *dockerCmd) Run(ctx context.Context, a *access) error {
	if a.noServer != nil {
		return a.noServer
	}
	for _, dir := range []string{filepath.Dir(c.Listen), c.Data} {
		if err := durable.MkdirAll(dir, 0o700); err != nil {
			return err
		}
	}
	engine, err := local.ListenAt(c.Listen)
	if err != nil {
		return err
	}
	log := newLog(a.err, slog.LevelInfo)
	notifyReady(ctx, log)
	defer rememberHosts(c.Data, a.Servers, log)()
	machine := containerDisks{c.machine(a), c.disks, a}
	machine.Staging = true
	plugin := docker.Plugin{API: a.api, User: a.User, Dir: c.Directory, Disks: machine, Fuse: c.Fuse, Keys: c.Keys, State: c.Data, Log: log}
	return plugin.Serve(ctx, engine)
}

// containerDisks attaches disks by the route that localsnap attach would take. It asks the cluster for that route at
// each Attach, because the plugin must start while the cluster is down.
type containerDisks struct {
	*disk.Machine
	flags  disks
	access *access
}

func (d containerDisks) Attach(ctx context.Context, w disk.Wish) (disk.Disk, error) {
	m, fuse, err := d.flags.routedMachine(ctx, d.access, w.Fuse)
	if err != nil {
		return disk.Disk{}, err
	}

	m.Staging, w.Fuse = d.Staging, fuse
	attached, err := m.Attach(ctx, w)
	if err != nil || m.Remote == nil {
		return attached, err
	}
	return attached, ensureWatcher(m, d.access, fuse) // a machine with only a token may not run that service
}
