package main

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"time"

	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cluster/identity"
	"github.com/localsnap/localsnap/cmd/role"
)

type gatewayCmd struct {
	Data           string           `required:"" placeholder:"DIR" help:"Directory for the gateway's identity."`
	Servers        []address.Server `required:"" placeholder:"HOST:PORT" help:"Metadata servers, by the addresses at which users reach them."`
	NbdHost        string           `default:"127.0.0.1" help:"Address to listen on for NBD."`
	NbdPort        uint16           `default:"10809" help:"Port to listen on for NBD."`
	NbdSocket      string           `placeholder:"PATH" help:"Unix socket to listen on for NBD. Default: nbd.sock in the data directory."`
	NbdSocketGroup string           `placeholder:"GROUP" help:"Group whose members may open reserved disks at the Unix socket, such as libvirt-qemu. The gateway must be a member."`
	NbdMemory      int64            `default:"512" placeholder:"MIB" help:"Memory for what NBD clients read and write at a time, in MiB. There can be four connections for each."`
	network        `embed:""`

	ReconnectTime time.Duration `default:"90s" help:"For how long clients may try to get back a volume that the gateway has lost. Not less than their reconnect-delay. Default: ${default}."`

	LogLevel slog.Level `default:"info" help:"Least level that is logged: debug, info, warn or error."`

	exposed `embed:""`
}

func (*gatewayCmd) Help() string {
	return `Volumes are exported by their paths, snapshots as PATH@SNAPSHOT. For example:

  localsnap gateway --data ./g1 --servers 127.0.0.1:5555,127.0.0.1:5556,127.0.0.1:5557
  nbdinfo --list nbd://127.0.0.1:10809

A gateway that is started again on its directory takes up the volumes that it had.`
}

// role is the gateway that the flags describe.
func (c *gatewayCmd) role() *role.Gateway {
	return &role.Gateway{
		Dir: c.Data, Servers: c.Servers, NBD: address.HostPort{Host: c.NbdHost, Port: int(c.NbdPort)}, Socket: c.NbdSocket, Metrics: c.Metrics,
		SocketGroup: c.NbdSocketGroup, Memory: c.NbdMemory << 20, ReconnectTime: c.ReconnectTime, Version: version,
	}
}

func (c *gatewayCmd) Validate() error {
	if c.NbdMemory < 1 {
		return errors.New("--nbd-memory must be at least 1")
	}
	g := c.role()
	return cmp.Or(g.Validate(), c.guard("--nbd-host", g.NBD), c.guard("--servers", hostPorts(c.Servers)...), c.exposed.allowed(c.network))
}

func (c *gatewayCmd) Run(ctx context.Context) (err error) {
	g := c.role()
	g.Log = newLog(os.Stderr, c.LogLevel)
	if g.Identity, err = c.identity(identity.Gateway, "", g.Log); err != nil {
		return err
	}
	defer guardMemory(ctx, g.Log)()
	g.Ready = func() { tellManager(ctx, g.Log) }
	return choose(g.Run(ctx), c.Metrics, "--metrics", "--nbd-port")
}
