package main

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/handover"
	"github.com/localsnap/localsnap/cmd/role"
)

type gatewayCmd struct {
	Data            string           `required:"" placeholder:"DIR" help:"Directory that holds the gateway's ID."`
	Servers         []address.Server `required:"" placeholder:"HOST:PORT" help:"API addresses of the metadata servers."`
	gatewaySettings `embed:""`
	network         `embed:""`

	LogLevel slog.Level `default:"info" help:"Minimum log level: debug, info, warn or error."`

	exposed `embed:""`
	podTurn `embed:""`
}

// gatewaySettings holds the flags that localsnap gateway and localsnap node share.
type gatewaySettings struct {
	NbdHost        string `default:"127.0.0.1" help:"Address to listen on for NBD."`
	NbdPort        uint16 `default:"10809" help:"Port to listen on for NBD."`
	NbdSocket      string `placeholder:"PATH" help:"Unix socket to listen on for NBD. Default: nbd.sock in the gateway's directory."`
	NbdSocketGroup string `env:"LOCALSNAP_NBD_SOCKET_GROUP" placeholder:"GROUP" help:"Group whose members may open reserved disks at the Unix socket, such as libvirt-qemu. The gateway must be a member (env ${env})."`
	NbdMemory      int64  `default:"512" placeholder:"MIB" help:"Buffer memory for in-flight NBD reads and writes, in MiB. Each MiB allows four connections."`

	ReconnectTime time.Duration `default:"90s" help:"How long to remember a client whose volume the gateway has lost, so that it can reopen it only unchanged. Use at least the clients' reconnect-delay. Default: ${default}."`
}

func (*gatewayCmd) Help() string {
	return `This runs the role in a process of its own. A node includes a gateway: see localsnap node.

Volumes are exported by their paths, snapshots as PATH@SNAPSHOT. For example:

  localsnap gateway --data ./g1 --servers 127.0.0.1:5555,127.0.0.1:5556,127.0.0.1:5557
  nbdinfo --list nbd://127.0.0.1:10809

A gateway that restarts with the same directory reclaims the volumes that it had open.`
}

// role returns the gateway that the flags describe.
func (c *gatewayCmd) role() *role.Gateway {
	g := c.gateway()
	g.Dir, g.Servers, g.Metrics = c.Data, c.Servers, c.Metrics
	return g
}

// gateway returns a gateway with these settings.
func (c *gatewaySettings) gateway() *role.Gateway {
	return &role.Gateway{
		NBD: address.HostPort{Host: c.NbdHost, Port: int(c.NbdPort)}, Socket: c.NbdSocket,
		SocketGroup: c.NbdSocketGroup, Memory: c.NbdMemory << 20, ReconnectTime: c.ReconnectTime, Version: version,
	}
}

func (c *gatewaySettings) check() error {
	if c.NbdMemory < 1 {
		return errors.New("--nbd-memory must be at least 1")
	}
	return nil
}

func (c *gatewayCmd) Validate() error {
	g := c.role()
	return cmp.Or(c.check(), g.Validate(), c.guard("--nbd-host", g.NBD), c.guard("--servers", hostPorts(c.Servers)...), c.exposed.allowed(c.network))
}

func (c *gatewayCmd) Run(ctx context.Context) (err error) {
	g := c.role()
	g.Log = newLog(os.Stderr, c.LogLevel)
	if g.Identity, err = c.identity(identity.Gateway, "", g.Log); err != nil {
		return err
	}
	return c.inTurn(ctx, handover.Process{Name: "gateway", Socket: c.NbdSocket, Log: g.Log}, func(ctx context.Context) error {
		raiseTimerSlack()
		defer guardMemory(ctx, g.Log)()
		defer rememberHosts(c.Data, c.Servers, g.Log)()
		g.Ready = func() { notifyReady(ctx, g.Log) }
		return choose(g.Run(ctx), c.Metrics, "--metrics", "--nbd-port")
	})
}
