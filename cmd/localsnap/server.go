package main

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cluster/coordinator"
	"github.com/localsnap/localsnap/cmd/internal/node/memory"
	"github.com/localsnap/localsnap/cmd/role"
	"github.com/localsnap/localsnap/internal/bytesize"
)

type serverCmd struct {
	ID       string           `required:"" help:"ID of this server, one of those given with --server."`
	Server   []address.Member `required:"" placeholder:"ID=HOST:PORT" help:"ID and API address of a server. Repeat for each server, with the same list on all. Raft uses PORT+10; chunkservers and gateways use PORT+20."`
	Join     []address.Server `placeholder:"HOST:PORT" help:"If the data directory is empty, join the cluster at this address instead of creating one. --server then lists only this server."`
	Data     string           `required:"" placeholder:"DIR" help:"Data directory of this server."`
	network  `embed:""`
	LogLevel slog.Level `default:"info" help:"Minimum log level: debug, info, warn or error."`

	serverSettings `embed:""`
}

// serverSettings holds the flags that localsnap server and localsnap node share.
type serverSettings struct {
	Patience time.Duration `default:"2s" aliases:"heartbeat-timeout" help:"Heartbeat timeout after which I/O fails over from a chunkserver, which is resynced when it returns. Also --heartbeat-timeout. Use the same value on all servers. Default: ${default}."`

	Linger time.Duration `default:"1.5s" help:"How long to keep serving after a stop signal, so that load balancers can drain this server. Default: ${default}."`

	UndoTime     time.Duration `default:"24h" help:"Retention of the undo snapshot taken before a rollback; 0 disables it. Use the same value on all servers. Default: ${default}."`
	ReplaceAfter time.Duration `default:"10m" help:"How long a chunkserver may be down, or out of sync because it lags, before its replicas are rebuilt elsewhere. Use the same value on all servers. Default: ${default}."`

	KeepSlowDisks bool `help:"Leave a disk in service although it is about ten times slower than the others of its class. Use the same value on all servers."`

	MetadataLimit bytesize.Bytes `placeholder:"SIZE" help:"Size of the metadata from which the cluster refuses new volumes, snapshots and clones. Use the same value on all servers. Default and maximum: 8G."`
}

// minMetadataLimit is above the size of an idle cluster's metadata, so that a forgotten unit is noticed at once.
const minMetadataLimit = 1 << 20

func (c *serverSettings) check() error {
	inRange := c.MetadataLimit >= minMetadataLimit && c.MetadataLimit <= coordinator.MaxStateLimit
	if c.MetadataLimit != 0 && !inRange {
		return fmt.Errorf("--metadata-limit %v is out of range: use %v to %v", c.MetadataLimit, bytesize.Bytes(minMetadataLimit), bytesize.Bytes(coordinator.MaxStateLimit))
	}
	return nil
}

func (*serverCmd) Help() string {
	return `This runs the role in a process of its own. To install a cluster, use localsnap node init instead.

A cluster of three servers tolerates the failure of one. For example, the first of three on one machine:

  localsnap server --id s1 --data ./s1 --server s1=127.0.0.1:5555 --server s2=127.0.0.1:5556 --server s3=127.0.0.1:5557

The listed servers create the cluster, which is ready once all of them have started. Further servers join it:

  localsnap server --id s4 --data ./s4 --server s4=127.0.0.1:5558 --join 127.0.0.1:5555

After that the cluster stores its own membership, and the same flags just restart a server. If addresses change, pass the new ones with
--server. To remove a server, see localsnap cluster.`
}

// role returns the server that the flags describe.
func (c *serverCmd) role() *role.Server {
	s := c.server()
	s.ID, s.Members, s.Join, s.Dir = c.ID, c.Server, c.Join, c.Data
	return s
}

// server returns a server with these settings.
func (c *serverSettings) server() *role.Server {
	return &role.Server{
		Patience: c.Patience, ReplaceAfter: c.ReplaceAfter, Undo: &c.UndoTime, Gather: gather, Linger: c.Linger, Version: version,
		KeepSlowDisks: c.KeepSlowDisks, StateLimit: uint64(c.MetadataLimit), Memory: memory.Usable(),
	}
}

func (c *serverCmd) Validate() error {
	s := c.role()
	if _, err := s.Self(); err != nil {
		return fmt.Errorf("--id %s is not among the servers given with --server", c.ID)
	}
	if err := cmp.Or(s.Validate(), c.serverSettings.check()); err != nil {
		return err
	}
	for _, m := range c.Server {
		if err := c.guard("--server", m.At.HostPort); err != nil {
			return err
		}
	}
	return c.guard("--join", hostPorts(c.Join)...)
}

// gather is how long a new cluster waits for more chunkservers before it places replicas. It exceeds
// the interval at which running chunkservers retry their connection to the leader.
const gather = 2 * time.Second

func (c *serverCmd) Run(ctx context.Context) (err error) {
	s := c.role()
	s.Log = newLog(os.Stderr, c.LogLevel)
	self, _ := s.Self()
	if s.Identity, err = c.identity(identity.Server, self.At.Host, s.Log); err != nil {
		return err
	}
	defer guardMemory(ctx, s.Log)()
	defer rememberHosts(s.Dir, nil, s.Log)()
	s.Ready = func() { notifyReady(ctx, s.Log) }
	return choose(s.Run(ctx), address.HostPort{}, "", "--server")
}
