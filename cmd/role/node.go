package role

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/api"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/node/balancer/agent"
	"github.com/localsnap/localsnap/cmd/internal/node/netpath"
	"github.com/localsnap/localsnap/cmd/internal/node/smart"
	"github.com/localsnap/localsnap/internal/sleep"
)

// startupWait bounds how long a Node delays Ready for a server or gateway that neither starts nor fails.
// It is below systemd's default start timeout.
const startupWait = 30 * time.Second

// driveWait is the same bound for a chunkserver, whose drive may hang.
const driveWait = 3 * time.Second

// joinGrace is the same bound for a server that is waiting for a cluster to join.
const joinGrace = 2 * time.Second

// serverStopWait bounds how long a Node that stops waits for its server, in addition to Server.Linger.
// It is below the stop timeout of the systemd unit.
const serverStopWait = 30 * time.Second

// Node runs the roles of one machine in one process. Each role uses the same directory and ports as
// in a process of its own, and the gateway reads from the node's chunkservers by a direct call.
//
// A server or chunkserver that fails is restarted, and does not affect the other roles. Run fails
// only if the gateway fails, or a server that is the node's only role, and not if the cause is a full or
// read-only file system or a damaged server. It also fails if at the start a port is in use, or a drive is too full for the
// conversion of an older format.
//
// A node records its drives in its directory. It creates no store in the place of one that is missing,
// and does not run one of Chunkservers whose drive has been removed.
type Node struct {
	// The roles are optional templates, which Run copies. It sets their Identity, Log and Ready, and
	// the addresses of the metadata servers.
	Server       *Server
	Chunkservers []*Chunkserver
	Gateway      *Gateway

	// NewChunkserver returns the template for the drives that commands add, given the node's number of
	// drives. Its Listen has the first port that they may use, and its cache size applies to all drives.
	// If it is nil, the node runs only Chunkservers.
	NewChunkserver func(drives int) *Chunkserver

	// What the node reports to the leader, besides its roles and drives. Without Address, it sends no
	// reports and is listed like separate roles.
	Address address.HostPort // its host, and the port of its server if it had one
	Host    string           // see Chunkserver
	Version string

	// StorageAddresses are the machine's addresses on a second network, which replication prefers. They need
	// Address. localsnap node set overrides them until they change.
	StorageAddresses []netip.Addr

	// Manager names what starts the process again when it exits, such as "systemd". If it is set, Run
	// returns nil when a rolling restart reaches the node.
	Manager string
	// KubeletFile is any file on the kubelet's file system. A drive there leaves a fifth of it free.
	KubeletFile string
	// HealthFile is where localsnap drive smart leaves the health of the machine's drives. It is optional.
	HealthFile string

	Dir     string           // the node's own directory, for its drives and the addresses that it has learned
	Servers []address.Server // metadata servers; may include this node's

	Metrics      address.HostPort // serves the metrics of all roles, unless its port is 0
	AllAddresses bool             // serve them on all of the machine's addresses

	// Bootstrap allows a server with an empty directory to create a new cluster. Otherwise it joins
	// the cluster of the other servers.
	Bootstrap bool

	// Reload restarts the roles that have failed, and allows them to start on an empty directory,
	// unless its drive is not mounted.
	Reload <-chan os.Signal

	Identity *identity.Identity // nil disables TLS
	Log      *slog.Logger       // nil disables logging
	Ready    func()             // optional; called when each role accepts requests, has failed or hangs

	log     *slog.Logger
	local   sync.Map // *chunkserver.Server of each running chunkserver, by address
	paths   *netpath.Table
	drives  driveSet
	metrics nodeMetrics

	balancer *agent.Agent // nil if it can have no part in the cluster's address

	serverDamage damageRecord

	serverCluster atomic.Pointer[uuid.UUID] // of the server's directory, when it was last opened

	gatewayID   atomic.Pointer[string]   // nil until the gateway has one
	outdated    atomic.Pointer[[]string] // see inventory.Report
	health      atomic.Pointer[smart.Readings]
	unused      atomic.Pointer[[]inventory.UnusedDevice]
	lostAddress atomic.Bool
	systemDisks atomic.Pointer[[]inventory.SystemDisk]

	mu      sync.Mutex
	learned []address.Server // metadata servers, as the leader last reported them
}

// Validate returns an error for the first invalid field.
func (n *Node) Validate() error {
	if n.Dir == "" {
		return errNoDirectory
	}
	switch {
	case n.Server == nil && n.Gateway == nil && len(n.Chunkservers) == 0 && n.NewChunkserver == nil:
		return errors.New("a node needs at least one role")
	case n.Server == nil && n.Bootstrap:
		return errors.New("only a node with a metadata server can create a cluster")
	case len(n.StorageAddresses) > 0 && !n.Address.Reachable():
		return errors.New("a node with storage addresses needs a main address")
	case n.Server == nil && len(n.Servers) == 0:
		return errors.New("a node without a metadata server needs the addresses of the servers")
	}
	var errs []error
	if n.Server != nil {
		errs = append(errs, n.Server.Validate())
	}
	for _, c := range n.Chunkservers {
		errs = append(errs, c.Validate())
	}
	if n.Gateway != nil {
		errs = append(errs, n.Gateway.Validate())
	}
	return errors.Join(errs...)
}

// CheckHosts returns an error if this machine lacks an address on which the gateway must listen.
func (n *Node) CheckHosts() error {
	if n.Gateway == nil {
		return nil
	}
	return cmp.Or(n.network().checkHost("--nbd-host", n.Gateway.NBD.Host), n.network().checkHost("--metrics", n.Gateway.Metrics.Host))
}

// Init creates a new cluster in the server's directory without serving, so that Run needs no
// Bootstrap. A directory that is already in use by a cluster is left unchanged.
func (n *Node) Init(ctx context.Context) error {
	if n.Server == nil {
		return errors.New("only a node with a metadata server can create a cluster")
	}
	s := *n.Server
	s.Identity, s.Log = n.Identity, n.Log
	if err := s.open(ctx); err != nil {
		return err
	}
	return s.close()
}

// Run serves until ctx ends or the node fails.
func (n *Node) Run(ctx context.Context) (err error) {
	if err := n.Validate(); err != nil {
		return err
	}
	n.log = logger(n.Log, "node", n.Dir)
	n.paths = netpath.Open(netpath.Config{Dir: n.Dir, Address: n.Address, Flag: n.StorageAddresses, Identity: n.Identity, Log: n.log})
	if err := n.CheckHosts(); err != nil { // before any role makes the node seem to be up
		return err
	}
	_, err = os.Stat(filepath.Join(n.Dir, LockFile))
	ranBefore := !errors.Is(err, fs.ErrNotExist)
	dir, err := Claim(n.Dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dir.Release()) }()
	n.paths.Start() // before the roles dial
	defer n.paths.Close()
	admin, err := openAdmin(n.Dir, n.log)
	if err != nil {
		return err
	}
	defer admin.close()
	server, gateway := n.serverSupervisor(), n.gatewaySupervisor()
	admin.mux.Handle(pathRoles, serveJSON(func() map[string]roleState { return n.roleStates(server, gateway) }))
	admin.mux.Handle(pathDamage, serveJSON(n.serverDamage.current))
	n.serveDrives(admin.mux)
	admin.mux.Handle(netpath.Route, n.paths)
	n.loadServers()
	n.renewExpired()
	n.balancer = n.newBalancer()
	relay := n.relay()
	admin.mux.Handle(pathAPI, relay)
	admin.mux.Handle(pathAPI+"/", relay)
	admin.mux.Handle(pathREST, relay)

	ctx, exit := context.WithCancel(ctx)
	defer exit()
	g, ctx := errgroup.WithContext(ctx)
	// Stop the gateway first, because it needs the other roles to detach its volumes.
	others, stopOthers := context.WithCancel(context.WithoutCancel(ctx))
	defer stopOthers()
	if err := n.drives.begin(ctx, others, n, ranBefore); err != nil {
		return err
	}
	g.Go(func() error {
		for n.drives.unreadable() != nil && sleep.For(ctx, minRestartPause) == nil {
			if err := n.drives.begin(ctx, others, n, ranBefore); err != nil {
				return err
			}
		}
		return n.drives.watch(ctx)
	})
	g.Go(func() error { return admin.Run(ctx) })
	var started []<-chan struct{}
	if server != nil {
		started = append(started, server.started)
		g.Go(func() error { return n.superviseServer(others, server) })
		g.Go(func() error { n.serverDamage.announcePeriodically(ctx, n.announcer); return nil })
	}
	g.Go(func() error {
		defer stopOthers()
		return gateway.supervise(ctx)
	})
	g.Go(func() error {
		if n.awaitDrives(ctx) && awaitAll(ctx, startupWait, append(started, gateway.started)) {
			notifyReady(n.Ready)
			n.serveMetrics(ctx) // last, so that it takes no port from a role
		}
		return nil
	})
	g.Go(func() error {
		// A gateway that ends the process at each start must not keep the node listed as up.
		if awaitAll(ctx, startupWait, []<-chan struct{}{gateway.started}) && n.reportPeriodically(ctx) {
			exit()
		}
		return nil
	})
	if n.balancer != nil {
		g.Go(func() error { n.balancer.Run(ctx); return nil })
	}
	g.Go(func() error { n.watchUnused(ctx); return nil })
	g.Go(func() error { n.watchSystemDisks(ctx); return nil })
	g.Go(func() error { n.watchAddress(ctx); return nil })
	g.Go(func() error { n.watchHealth(ctx); return nil })
	g.Go(func() error { n.watchOutdated(ctx); return nil })
	g.Go(func() error { n.checkInPeriodically(ctx); return nil })
	g.Go(func() error { n.forwardReloads(ctx, server); return nil })
	return errors.Join(g.Wait(), n.drives.wait())
}

// serverSupervisor returns the supervisor of the node's server, or nil if it has none.
func (n *Node) serverSupervisor() *supervisor {
	if n.Server == nil {
		return nil
	}
	guard := &serverGuard{node: n}
	s := newSupervisor(n.log, "server", n.Server.Dir, guard.around(n.runServer))
	if n.Gateway == nil && len(n.Chunkservers) == 0 && n.NewChunkserver == nil {
		s.fatal = func(err error, _ bool) bool {
			damaged := n.serverDamage.current() != nil // the node stays up to report that
			return !damaged && !errors.As(err, new(missingError)) && !unwritable(err)
		}
	}
	return s
}

// superviseServer runs the server until ctx ends, and then waits only for a limited time.
func (n *Node) superviseServer(ctx context.Context, server *supervisor) error {
	err := unlessStuck(ctx, n.Server.Linger+serverStopWait, server.supervise)
	if errors.Is(err, errAbandoned) {
		return fmt.Errorf("the server in %s: %w", n.Server.Dir, err)
	}
	return err
}

func (n *Node) runServer(ctx context.Context, a attempt) error {
	s := *n.Server
	s.Identity, s.Log, s.Ready, s.joined = n.Identity, n.Log, a.ready, a.joined
	s.machine, s.network, s.damage = n, n.network(), &n.serverDamage
	if n.Gateway != nil {
		s.gatewaySocket = n.Gateway.socket()
	}
	if !n.Bootstrap {
		s.Join, s.joinOnly = n.servers()[1:], true
		if err := n.awaitCluster(ctx, &s); err != nil {
			return err
		}
	}
	return s.run(ctx)
}

// awaitCluster delays a server without log and state until there is a cluster to join. Its ports stay
// closed meanwhile: otherwise cluster restore would take it for a surviving member, and clients would
// wait for it.
func (n *Node) awaitCluster(ctx context.Context, s *Server) error {
	for _, name := range []string{"raft.db", "raft.db.journal", "fsm.db"} { // a state or a journal without a log is damage, which the server reports
		err := s.damage.watch(s, func() error { return syscall.Stat(filepath.Join(s.Dir, name), new(syscall.Stat_t)) })
		if !errors.Is(err, fs.ErrNotExist) {
			return nil
		}
	}
	if len(s.Join) == 0 {
		return errNoCluster
	}
	others := client.New(address.Texts(s.Join)...)
	others.HTTP.Transport = api.Speak(s.ID, s.Identity)
	defer time.AfterFunc(joinGrace, s.Ready).Stop() // the other roles can serve in the meantime
	_, err := findCluster(ctx, others, n.log)
	return err
}

func (n *Node) runChunkserver(ctx context.Context, c Chunkserver, a attempt) error {
	var waiting sync.WaitGroup
	defer waiting.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c.Identity, c.Log, c.Servers = n.Identity, n.Log, n.servers()
	c.node, c.network = n, n.network()
	c.Ready = func() {
		n.local.Store(c.Listen.String(), c.server)
		a.ready()
		waiting.Go(func() {
			select {
			case <-c.server.Joined():
				a.joined()
			case <-ctx.Done():
			}
		})
	}
	defer func() { n.local.CompareAndDelete(c.Listen.String(), c.server) }() // a successor may have the port
	return c.runOnce(ctx)
}

// gatewaySupervisor returns the supervisor of the node's gateway, also if it has none.
func (n *Node) gatewaySupervisor() *supervisor {
	s := newSupervisor(n.log, "gateway", cmp.Or(n.Gateway, new(Gateway)).Dir, n.runGateway)
	s.fatal = func(err error, _ bool) bool { return !unwritable(err) }
	return s
}

// runGateway runs the gateway or, if there is none, waits until ctx ends.
func (n *Node) runGateway(ctx context.Context, a attempt) error {
	ready := func() {
		a.ready()
		a.joined() // a gateway needs no admission
	}
	if n.Gateway == nil {
		ready()
		<-ctx.Done()
		return nil
	}
	g := *n.Gateway
	g.Identity, g.Log, g.Servers, g.Ready = n.Identity, n.Log, n.servers(), ready
	g.node = n
	return g.Run(ctx)
}

// localServer implements volume.Config.Local.
func (n *Node) localServer(address string) *wire.Server {
	if server, ok := n.local.Load(address); ok {
		return server.(*chunkserver.Server).Wire()
	}
	return nil
}

// localSecondary implements volume.Config.Secondary.
func (n *Node) localSecondary(id chunk.CopysetID, epoch chunk.Epoch) string {
	for address, server := range n.local.Range {
		if server.(*chunkserver.Server).Follows(id, epoch) {
			return address.(string)
		}
	}
	return ""
}

// deposit implements volume.Config.Deposit.
func (n *Node) deposit(id chunk.CopysetID, epoch chunk.Epoch, data []byte) (wire.PayloadID, bool) {
	for _, server := range n.local.Range {
		if payload, ok := server.(*chunkserver.Server).Deposit(id, epoch, data); ok {
			return payload, true
		}
	}
	return wire.PayloadID{}, false
}

// awaitDrives waits until each drive has started or failed, or for driveWait. It returns false if ctx has ended.
func (n *Node) awaitDrives(ctx context.Context) bool {
	var started []<-chan struct{}
	for _, d := range n.drives.all() {
		started = append(started, d.started)
	}
	return awaitAll(ctx, driveWait, started)
}

// awaitAll waits until all channels are closed or limit has passed. It returns false if ctx has ended.
func awaitAll(ctx context.Context, limit time.Duration, channels []<-chan struct{}) bool {
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for _, c := range channels {
		select {
		case <-c:
		case <-limited.Done():
		}
	}
	return ctx.Err() == nil
}

// forwardReloads passes each reload to all supervisors, until ctx ends.
func (n *Node) forwardReloads(ctx context.Context, server *supervisor) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-n.Reload:
		}
		if server != nil {
			server.requestReload()
		}
		for _, d := range n.drives.all() {
			d.requestReload()
		}
	}
}

// errNoCluster is the error of a server that must not create a cluster and knows none to join.
var errNoCluster = errors.New("the directory is empty and no other server is known: " +
	"mount its disk, name the other servers with --servers, or create a cluster with localsnap node init")
