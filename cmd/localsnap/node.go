package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/node/netpath"
	"github.com/localsnap/localsnap/cmd/role"
)

type nodeCmd struct {
	Serve       nodeServe       `cmd:"" default:"withargs" help:"Run this machine's server, chunkservers and gateway in one process." advanced:""`
	Pod         nodePod         `cmd:"" hidden:"" help:"Like serve, in a storage pod of the Helm chart."`
	Balancer    nodeBalancer    `cmd:"" hidden:"" help:"Run HAProxy and keepalived for the cluster's address, in localsnap-balancer.service."`
	Init        nodeInit        `cmd:"" help:"Create a cluster with this machine as its first node."`
	Token       nodeToken       `cmd:"" help:"Create and print a join token for another machine." example:"m2 --address 10.0.0.2"`
	Join        nodeJoin        `cmd:"" help:"Add this machine to a cluster with a join token."`
	Set         nodeSet         `cmd:"" help:"Give this machine's node addresses on a storage network, or drop them."`
	List        nodeList        `cmd:"" help:"List the nodes with their state, and unused join tokens." example:""`
	Maintenance nodeMaintenance `cmd:"" help:"Prepare a node for a shutdown, and postpone the rebuild of its replicas."`
	Retire      nodeRetire      `cmd:"" help:"Remove a node with its drives, server and certificate."`
	Restore     nodeRestore     `cmd:"" help:"Bring the cluster back on this machine after most metadata servers are lost."`
	Revoke      nodeRevoke      `cmd:"" help:"Revoke a machine's certificate and join tokens." example:"m3"`
}

func (*nodeCmd) Help() string {
	return `For example, as root on the first machine:

  localsnap node init --new-ca /root/cluster --drive /dev/sdb
  localsnap node token m2 --address 10.0.0.2 | ssh root@10.0.0.2 localsnap node join --drive /dev/sdb

The default subcommand is serve, which localsnap-node.service runs: see localsnap node serve --help.`
}

// The ports of a node's chunkservers begin at chunkserverOffset above its API port.
const (
	chunkserverOffset = 30
	maxDisks          = 64
)

// nodeDisk is the data directory of a chunkserver, and its class if that is not the node's.
type nodeDisk struct{ dir, class string }

func (d *nodeDisk) UnmarshalText(text []byte) error {
	dir, option, more := strings.Cut(string(text), ",")
	class, isClass := strings.CutPrefix(option, "class=")
	if dir == "" || more && (!isClass || class == "") {
		return fmt.Errorf("invalid disk %q: write DIR or DIR,class=NAME", text)
	}
	*d = nodeDisk{dir, class}
	return nil
}

type nodeServe struct {
	Data        string           `required:"" placeholder:"DIR" help:"Parent of the data directories: server, chunkserver, gateway and node."`
	Address     string           `required:"" placeholder:"HOST" help:"IP address or DNS name at which other machines reach this one."`
	Port        uint16           `default:"${apiPort}" help:"API port. Raft uses PORT+10, control connections PORT+20, and chunkservers the ports from PORT+30. Default: ${default}."`
	Role        []identity.Role  `default:"server,chunkserver,gateway" enum:"server,chunkserver,gateway" placeholder:"ROLE" help:"Roles to run. Default: ${default}."`
	ID          string           `help:"ID of this machine's metadata server."`
	Servers     []address.Server `placeholder:"HOST:PORT" help:"API addresses of metadata servers. A server with an empty directory joins them."`
	Bootstrap   bool             `help:"Create a new cluster if the server's directory is empty. Use it only for the first start of the first node; node init needs no such flag."`
	Disk        []nodeDisk       `sep:"none" placeholder:"DIR[,class=NAME]" help:"Data directory of one more chunkserver, which gets the next port. Repeat for each. The class defaults to --class. localsnap drive add needs no such flag."`
	MetricsPort *uint16          `placeholder:"PORT" help:"Port at --address for the Prometheus metrics of all roles; 0 disables it. Default: 5 above --port."`
	Metrics     address.HostPort `placeholder:"HOST:PORT" help:"Additional address for the first chunkserver's Prometheus metrics. The gateway uses PORT+1, and additional chunkservers the ports from PORT+2."`
	network     `embed:""`
	LogLevel    slog.Level `default:"info" help:"Minimum log level: debug, info, warn or error."`

	storageNetwork      `embed:""`
	serverSettings      `embed:""`
	chunkserverSettings `embed:""`
	gatewaySettings     `embed:""`
}

func (*nodeServe) Help() string {
	return `The roles use the same directories and ports as in separate processes. A server or chunkserver that fails is restarted
while the other roles continue. A drive whose store is absent is missing, and starts when it is mounted. To start a role on
an empty directory instead, send SIGHUP (systemctl reload localsnap-node). A node that has joined with a token renews its
certificate by itself.

For example, two nodes of a trial cluster without TLS:

  localsnap node --data ./n1 --id n1 --address 127.0.0.1 --bootstrap
  localsnap node --data ./n2 --id n2 --address 127.0.0.2 --nbd-host 127.0.0.2 --servers 127.0.0.1:5555`
}

func (c *nodeServe) has(r identity.Role) bool { return slices.Contains(c.Role, r) }

func (c *nodeServe) api() address.HostPort {
	return address.HostPort{Host: c.Address, Port: int(c.Port)}
}

// metrics returns the address that is offset ports above --metrics, if that is set.
func (c *nodeServe) metrics(offset int) address.HostPort {
	if c.Metrics == (address.HostPort{}) {
		return c.Metrics
	}
	return c.Metrics.Plus(offset)
}

// metricsOffset is the distance of the default metrics port from the API port.
const metricsOffset = 5

// allMetrics returns the address for the metrics of all roles; port 0 means none. The default yields to --metrics.
func (c *nodeServe) allMetrics() address.HostPort {
	at := c.api().Plus(metricsOffset)
	if c.MetricsPort != nil {
		at.Port = int(*c.MetricsPort)
	} else if c.Metrics.Port <= at.Port && at.Port <= c.Metrics.Port+1+len(c.Disk) {
		at.Port = 0
	}
	return at
}

// role returns the node that the flags describe.
func (c *nodeServe) role() *role.Node {
	n := &role.Node{Dir: filepath.Join(c.Data, "node"), Servers: c.Servers, Bootstrap: c.Bootstrap}
	n.Address, n.Host, n.Version, n.Manager = c.api(), c.Host, version, os.Getenv("LOCALSNAP_MANAGER")
	n.Metrics, n.HealthFile = c.allMetrics(), healthFile(c.Data)
	n.StorageAddresses, _ = c.addresses() // see Validate
	if c.has(identity.Server) {
		s := c.server()
		s.ID, s.Dir = c.ID, filepath.Join(c.Data, "server")
		s.Members = []address.Member{{ID: c.ID, At: address.Server{HostPort: c.api()}}}
		n.Server = s
	}
	if c.has(identity.Chunkserver) {
		for i, disk := range append([]nodeDisk{{dir: filepath.Join(c.Data, "chunkserver")}}, c.Disk...) {
			s := c.chunkserver(1 + len(c.Disk))
			s.Dir, s.Listen, s.Metrics = disk.dir, c.api().Plus(chunkserverOffset+i), c.metrics(i+min(i, 1))
			s.Class = cmp.Or(disk.class, s.Class)
			n.Chunkservers = append(n.Chunkservers, s)
		}
		n.NewChunkserver = func(drives int) *role.Chunkserver {
			s := c.chunkserver(drives)
			s.Listen = c.api().Plus(chunkserverOffset)
			return s
		}
	}
	if c.has(identity.Gateway) {
		n.Gateway = c.gateway()
		n.Gateway.Dir, n.Gateway.Metrics = filepath.Join(c.Data, "gateway"), c.metrics(1)
	}
	return n
}

func (c *nodeServe) Validate() error {
	switch {
	case c.Data == "" || c.Address == "":
		return errors.New("--data and --address are required")
	case c.has(identity.Server) && c.ID == "":
		return errors.New("--id is required for the role server")
	case len(c.Disk) > 0 && !c.has(identity.Chunkserver):
		return errors.New("--disk requires the role chunkserver")
	case len(c.Disk) >= maxDisks:
		return fmt.Errorf("a node has at most %d disks", maxDisks)
	case !c.api().Reachable() || int(c.Port)+chunkserverOffset+len(c.Disk) > 65535:
		return fmt.Errorf("other machines cannot reach %s: --address must name this machine, and --port be from 1 to %d", c.api(), 65535-chunkserverOffset-len(c.Disk))
	case c.Metrics.Port+1+len(c.Disk) > 65535:
		return fmt.Errorf("--metrics needs %d consecutive ports", 2+len(c.Disk))
	}
	storage, err := c.addresses()
	if err := cmp.Or(err, netpath.Check(c.api(), storage, c.TLS != "")); err != nil {
		return err
	}
	n := c.role()
	dirs := make(map[string]bool)
	for _, s := range n.Chunkservers {
		if dirs[filepath.Clean(s.Dir)] {
			return fmt.Errorf("--disk %s is already the directory of another chunkserver", s.Dir)
		}
		dirs[filepath.Clean(s.Dir)] = true
	}
	return cmp.Or(c.serverSettings.check(), c.chunkserverSettings.check(), c.gatewaySettings.check(), n.Validate(), c.guard("--address", c.api()),
		c.guard("--servers", hostPorts(c.Servers)...), c.guard("--nbd-host", c.gateway().NBD), exposed{c.Metrics}.allowed(c.network))
}

func (c *nodeServe) Run(ctx context.Context) error {
	return c.run(ctx, func(n *role.Node) error {
		n.Ready = func() { notifyReady(ctx, n.Log) }
		return n.Run(ctx)
	})
}

// run prepares the process and the node, and calls serve.
func (c *nodeServe) run(ctx context.Context, serve func(*role.Node) error) (err error) {
	reload := make(chan os.Signal, 1)
	signal.Notify(reload, syscall.SIGHUP)
	defer signal.Stop(reload)
	n := c.role()
	n.Log, n.Reload = newLog(os.Stderr, c.LogLevel), reload
	for _, r := range c.Role { // check that the certificate allows each
		if n.Identity, err = c.identity(r, c.Address, n.Log); err != nil {
			return err
		}
	}
	if c.has(identity.Chunkserver) || c.has(identity.Gateway) {
		raiseTimerSlack()
	}
	defer guardMemory(ctx, n.Log)()
	defer rememberHosts(n.Dir, c.Servers, n.Log)()
	return choose(serve(n), c.gateway().NBD, "--nbd-port", "--port or --metrics")
}
