package main

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cluster/identity"
	"github.com/localsnap/localsnap/cmd/role"
)

type serverCmd struct {
	ID       string           `required:"" help:"Which of the servers this one is."`
	Server   []address.Member `required:"" placeholder:"ID=HOST:PORT" help:"A server and where users reach it; once for each, the same on all. The other servers use PORT+10, chunkservers and gateways PORT+20."`
	Join     []address.Server `placeholder:"HOST:PORT" help:"With an empty directory, join the cluster that is reached there instead of making a new one. --server names only this server then."`
	Data     string           `required:"" placeholder:"DIR" help:"Directory for what this server keeps."`
	network  `embed:""`
	LogLevel slog.Level `default:"info" help:"Least level that is logged: debug, info, warn or error."`

	Patience time.Duration `default:"2s" help:"How long a chunkserver may say nothing before I/O goes on without it. It is brought up to date when it is back. The same on all servers. Default: ${default}."`

	Linger time.Duration `default:"1s" help:"How long to go on when told to stop, so that load balancers turn to the other servers first. Default: ${default}."`

	UndoTime     time.Duration `default:"24h" help:"How long a snapshot keeps what a volume was before a rollback: 0 for not at all. The same on all servers. Default: ${default}."`
	ReplaceAfter time.Duration `default:"10m" help:"How long a chunkserver may stay away before others get its copies. The same on all servers. Default: ${default}."`
}

func (*serverCmd) Help() string {
	return `Three servers go on while any two of them live. For example, the first of three on one machine:

  localsnap server --id s1 --data ./s1 --server s1=127.0.0.1:5555 --server s2=127.0.0.1:5556 --server s3=127.0.0.1:5557

With these a cluster begins. Others join it:

  localsnap server --id s4 --data ./s4 --server s4=127.0.0.1:5558 --join 127.0.0.1:5555

From then on the cluster itself knows its members, and the same flags only start a server again. If servers have other addresses, flags say
where they are now. To have one leave, see localsnap cluster.`
}

// role is the server that the flags describe.
func (c *serverCmd) role() *role.Server {
	return &role.Server{
		ID: c.ID, Members: c.Server, Join: c.Join, Dir: c.Data,
		Patience: c.Patience, ReplaceAfter: c.ReplaceAfter, Undo: &c.UndoTime, Gather: gather, Linger: c.Linger, Version: version,
	}
}

func (c *serverCmd) Validate() error {
	s := c.role()
	if _, err := s.Self(); err != nil {
		return fmt.Errorf("--id %s is not among the servers that --server names", c.ID)
	}
	if err := s.Validate(); err != nil {
		return err
	}
	for _, m := range c.Server {
		if err := c.guard("--server", m.At.HostPort); err != nil {
			return err
		}
	}
	return c.guard("--join", hostPorts(c.Join)...)
}

// gather is longer than chunkservers that run wait before they look for a leader again.
const gather = 2 * time.Second

func (c *serverCmd) Run(ctx context.Context) (err error) {
	s := c.role()
	s.Log = newLog(os.Stderr, c.LogLevel)
	self, _ := s.Self()
	if s.Identity, err = c.identity(identity.Server, self.At.Host, s.Log); err != nil {
		return err
	}
	defer guardMemory(ctx, s.Log)()
	s.Ready = func() { tellManager(ctx, s.Log) }
	return choose(s.Run(ctx), address.HostPort{}, "", "--server")
}
