package role

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/api"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cluster/identity"
)

// startupWait bounds how long a Node delays Ready for a role that neither starts nor fails, such as
// a chunkserver on a hanging disk. It is below systemd's default start timeout.
const startupWait = 30 * time.Second

// joinGrace is the same bound for a server that is waiting for a cluster to join.
const joinGrace = 2 * time.Second

// Node runs the roles of one machine in one process. Each role uses the same directory and ports as
// in a process of its own, and the gateway reads from the node's chunkservers by a direct call.
//
// A server or chunkserver that fails is restarted, and does not affect the other roles. Run fails
// only if the gateway or a node's only role fails, or if at the start a port is in use or a drive is too
// full for the conversion of an older format.
type Node struct {
	// The roles are optional templates, which Run copies. It sets their Identity, Log and Ready, and
	// the addresses of the metadata servers.
	Server       *Server
	Chunkservers []*Chunkserver
	Gateway      *Gateway

	Dir     string           // the node's own directory, for the addresses that it has learned
	Servers []address.Server // metadata servers; may include this node's

	// Bootstrap allows a server with an empty directory to create a new cluster. Otherwise it joins
	// the cluster of the other servers.
	Bootstrap bool

	// Reload restarts the roles that have failed, and allows them to start on an empty directory,
	// unless its drive is not mounted.
	Reload <-chan os.Signal

	Identity *identity.Identity // nil disables TLS
	Log      *slog.Logger       // nil disables logging
	Ready    func()             // optional; called when each role accepts requests or has failed

	log   *slog.Logger
	local sync.Map // *chunkserver.Server of each running chunkserver, by address
	roles roleStates

	mu      sync.Mutex
	learned []address.Server // metadata servers, as the leader last reported them
}

// Validate returns an error for the first invalid field.
func (n *Node) Validate() error {
	if n.Dir == "" {
		return errNoDirectory
	}
	switch {
	case n.Server == nil && n.Gateway == nil && len(n.Chunkservers) == 0:
		return errors.New("a node needs at least one role")
	case n.Server == nil && n.Bootstrap:
		return errors.New("only a node with a metadata server can create a cluster")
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
	dir, err := Claim(n.Dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dir.Release()) }()
	if err := checkConversions(ctx, n.Chunkservers); err != nil {
		return err
	}
	admin, err := openAdmin(n.Dir, n.log)
	if err != nil {
		return err
	}
	admin.mux.Handle(pathRoles, serveJSON(n.roles.all))
	n.loadServers()
	n.renewExpired()

	g, ctx := errgroup.WithContext(ctx)
	// Stop the gateway first, because it needs the other roles to detach its volumes.
	others, stopOthers := context.WithCancel(context.WithoutCancel(ctx))
	defer stopOthers()
	roles := n.supervisors()
	g.Go(func() error { return admin.Run(ctx) })
	var started []<-chan struct{}
	for _, r := range roles {
		r.alone = len(roles) == 1 && n.Gateway == nil
		started = append(started, r.started)
		g.Go(func() error { return r.supervise(others) })
	}
	gatewayStarted := make(chan struct{})
	g.Go(func() error {
		defer stopOthers()
		return n.runGateway(ctx, func() { close(gatewayStarted) })
	})
	g.Go(func() error {
		if awaitAll(ctx, append(started, gatewayStarted)) {
			notifyReady(n.Ready)
		}
		return nil
	})
	g.Go(func() error { n.checkInPeriodically(ctx); return nil })
	g.Go(func() error { n.forwardReloads(ctx, roles); return nil })
	return g.Wait()
}

// supervisors returns one supervisor for the server and one for each chunkserver.
func (n *Node) supervisors() (all []*supervisor) {
	if n.Server != nil {
		all = append(all, newSupervisor(n.log, "server", n.Server.Dir, n.roles.track(n.Server.Dir, n.onDrive(n.Server.Dir, n.runServer))))
	}
	for _, c := range n.Chunkservers {
		run := n.roles.track(c.Dir, n.onDrive(c.Dir, func(ctx context.Context, ready, joined func()) error {
			return n.runChunkserver(ctx, *c, ready, joined)
		}))
		all = append(all, newSupervisor(n.log, "chunkserver", c.Dir, run))
	}
	return all
}

func (n *Node) runServer(ctx context.Context, ready, joined func()) error {
	s := *n.Server
	s.Identity, s.Log, s.Ready, s.joined = n.Identity, n.Log, ready, joined
	if !n.Bootstrap {
		s.Join, s.joinOnly = n.servers()[1:], true
		if err := n.awaitCluster(ctx, &s); err != nil {
			return err
		}
	}
	return s.Run(ctx)
}

// awaitCluster delays a server without a Raft log until there is a cluster to join. Its ports stay
// closed meanwhile: otherwise cluster restore would take it for a surviving member, and clients would
// wait for it.
func (n *Node) awaitCluster(ctx context.Context, s *Server) error {
	if _, err := os.Stat(filepath.Join(s.Dir, "raft.db")); !errors.Is(err, fs.ErrNotExist) {
		return nil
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

func (n *Node) runChunkserver(ctx context.Context, c Chunkserver, ready, joined func()) error {
	var waiting sync.WaitGroup
	defer waiting.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c.Identity, c.Log, c.Servers = n.Identity, n.Log, n.servers()
	c.Ready = func() {
		n.local.Store(c.Listen.String(), c.server)
		ready()
		waiting.Go(func() {
			select {
			case <-c.server.Joined():
				joined()
			case <-ctx.Done():
			}
		})
	}
	defer n.local.Delete(c.Listen.String())
	return c.runOnce(ctx)
}

// runGateway runs the gateway or, if there is none, waits until ctx ends.
func (n *Node) runGateway(ctx context.Context, ready func()) error {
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

// awaitAll waits until all channels are closed or startupWait has passed. It returns false if ctx
// has ended.
func awaitAll(ctx context.Context, channels []<-chan struct{}) bool {
	limited, cancel := context.WithTimeout(ctx, startupWait)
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
func (n *Node) forwardReloads(ctx context.Context, roles []*supervisor) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-n.Reload:
		}
		for _, r := range roles {
			select {
			case r.reload <- struct{}{}:
			default:
			}
		}
	}
}

// errNoCluster is the error of a server that must not create a cluster and knows none to join.
var errNoCluster = errors.New("the directory is empty and no other server is known: " +
	"mount its disk, name the other servers with --servers, or create a cluster with localsnap node init")
