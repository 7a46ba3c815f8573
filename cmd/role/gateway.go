package role

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/gateway"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/internal/local"
)

// drainTimeout bounds how long in-flight requests may continue when a gateway stops.
const drainTimeout = 500 * time.Millisecond

// Gateway exports the volumes of a cluster over NBD.
type Gateway struct {
	Dir     string // holds the gateway's ID
	Servers []address.Server
	NBD     address.HostPort // TCP address for clients
	Socket  string           // Unix socket for clients; default nbd.sock in Dir
	Metrics address.HostPort // TCP address for metrics; if zero, only the admin socket has them
	Memory  int64            // buffer memory for in-flight requests, in bytes; 0 for the default

	// SocketGroup is the name or ID of a group whose members may open reserved disks at
	// Socket. If it is empty, only the socket's owner can connect.
	SocketGroup string

	ReconnectTime time.Duration // see gateway.New

	Identity *identity.Identity // nil disables TLS
	Version  string             // program version
	Log      *slog.Logger       // nil disables logging
	Ready    func()             // called once the gateway accepts requests; may be nil

	near      map[string]*wire.Server // see volume.Config
	node      *Node                   // nil unless the gateway is part of one
	log       *slog.Logger
	dir       *Directory
	admin     *admin
	session   *volume.Session
	tcp, unix net.Listener
}

// Validate checks the fields.
func (g *Gateway) Validate() error {
	if g.Dir == "" {
		return errNoDirectory
	}
	if g.Memory < 0 {
		return errors.New("NBD buffer memory must not be negative")
	}
	return nil
}

func (g *Gateway) socket() string { return cmp.Or(g.Socket, filepath.Join(g.Dir, "nbd.sock")) }

// Run serves until ctx ends, then releases all volumes.
func (g *Gateway) Run(ctx context.Context) error {
	if err := g.open(); err != nil {
		return err
	}
	return g.serve(ctx)
}

// open listens for clients and starts a session with the cluster. The caller must then call
// serve or close.
func (g *Gateway) open() (err error) {
	if err := g.Validate(); err != nil {
		return err
	}
	g.log = logger(g.Log, "gateway", g.Dir)
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("gateway: %w", err), g.close())
		}
	}()
	if g.dir, err = Claim(g.Dir); err != nil {
		return err
	}
	if g.admin, err = openAdmin(g.Dir, g.log); err != nil {
		return err
	}
	if err := g.admin.expose(g.node.network(), g.Metrics, g.Identity); err != nil {
		return err
	}
	name := gatewayID(g.Dir, g.log)
	if g.node != nil {
		g.node.gatewayID.Store(&name)
	}
	if g.tcp, err = g.node.network().listen(g.NBD); err != nil {
		return err
	}
	if g.unix, err = local.ListenAt(g.socket()); err != nil {
		return fmt.Errorf("NBD: %w", err)
	}
	if g.SocketGroup != "" {
		if err := shareSocket(g.unix.Addr().String(), g.SocketGroup); err != nil {
			return fmt.Errorf("NBD: %w", err)
		}
	}
	config := volume.Config{
		Servers: address.Controls(g.Servers), Gateway: name, Run: uuid.NewString(), Build: g.Version, Log: g.log,
		Dial: g.node.network().dialer(g.Identity, identity.Server, identity.Chunkserver), Near: g.near,
	}
	if g.node != nil {
		config.Local, config.Secondary, config.Deposit = g.node.localServer, g.node.localSecondary, g.node.deposit
		config.Cluster = g.node.awaitClusterID
	}
	g.session, err = volume.Connect(config)
	return err
}

// serve serves until ctx ends, then releases all volumes and closes everything.
func (g *Gateway) serve(ctx context.Context) error {
	volumes := gateway.New(g.session, g.ReconnectTime)
	volumes.Identity = g.Identity
	local := nbd.Server{ExportsOf: volumes.ExportsOf, Log: g.log, DrainTimeout: drainTimeout}
	if g.Memory > 0 {
		local.Memory = nbd.NewMemory(g.Memory)
	}
	metrics := roleRegistry("gateway", g.Version, gatewayFigures(g.session, local.Memory))
	g.admin.serveMetrics(newRegistry(metrics, g.Identity))
	defer g.node.publish(roleMetrics{visible: everyone(metrics)})()
	notifyReady(g.Ready)
	clients := local
	if g.Identity != nil {
		clients.TLS = g.Identity.Accept(identity.User, identity.Admin)
	}
	if g.SocketGroup != "" {
		local.ExportsOf = volumes.SharedExportsOf
	}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return g.admin.Run(ctx) })
	group.Go(func() error { return g.Identity.Watch(ctx) })
	group.Go(func() error { return clients.Serve(ctx, g.tcp) })
	group.Go(func() error { return local.Serve(ctx, g.unix) })
	return errors.Join(group.Wait(), g.close())
}

// close releases everything that open has acquired.
func (g *Gateway) close() error {
	g.admin.close()
	hangUp(g.tcp, g.unix)
	if g.session != nil {
		g.session.Close()
	}
	return g.dir.Release()
}
