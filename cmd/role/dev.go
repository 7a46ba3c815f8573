package role

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/fsm"
)

// The layout of a dev cluster. All its ports are at fixed offsets from the first server's.
const (
	devServers        = 3
	devChunkservers   = 3
	chunkserverOffset = 30
	highestAPIPort    = 65535 - chunkserverOffset - (devChunkservers - 1)
)

// readyPoll is the polling interval for the readiness of a starting cluster.
const readyPoll = 20 * time.Millisecond

// Dev is a complete cluster in one process: three servers, three chunkservers and a gateway.
type Dev struct {
	Dir     string // data directory
	APIPort int    // port of the first server; the next 32 ports are used too
	NBDPort int
	Socket  string        // Unix socket for NBD; default nbd.sock in Dir
	Store   store.Options // options of the chunkservers

	Identity *identity.Identity // shared by all roles; nil disables TLS
	Version  string             // program version
	Log      *slog.Logger       // nil disables logging
	Ready    func()             // optional; called when volumes can be created and used

	dir          *Directory
	servers      []*Server
	chunkservers []*Chunkserver
	gateway      *Gateway
}

// Validate returns an error for the first invalid field.
func (d *Dev) Validate() error {
	if d.Dir == "" {
		return errNoDirectory
	}
	if d.APIPort < 1 || d.APIPort > highestAPIPort {
		return fmt.Errorf("the first API port must be from 1 to %d", highestAPIPort)
	}
	return nil
}

// Members returns the initial servers of the cluster.
func (d *Dev) Members() (all []address.Member) {
	for i := range devServers {
		all = append(all, address.Member{ID: fmt.Sprint("s", i+1), At: address.Server{HostPort: address.Loopback(d.APIPort + i)}})
	}
	return all
}

// Present returns the addresses of the servers that have not left the cluster. It may be called
// once the cluster is ready.
func (d *Dev) Present() (present []address.Server) {
	for _, s := range d.present() {
		self, _ := s.Self()
		present = append(present, self.At)
	}
	return present
}

func (d *Dev) present() []*Server {
	return slices.DeleteFunc(slices.Clone(d.servers), func(s *Server) bool { return s.node.Status().State == "shutdown" })
}

// Run serves until ctx ends or a role fails. A server's removal from the cluster is not a failure.
func (d *Dev) Run(ctx context.Context) error {
	if err := d.open(ctx); err != nil {
		return err
	}
	forgetJournals()
	return d.serve(ctx)
}

// open opens all roles. The caller must then call serve or close.
func (d *Dev) open(ctx context.Context) (err error) {
	if err := d.Validate(); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, d.close())
		}
	}()
	if d.dir, err = Claim(d.Dir); err != nil {
		return err
	}
	members := d.Members()
	var addresses []address.Server
	for _, m := range members {
		addresses = append(addresses, m.At)
	}
	var chunkservers []*Chunkserver
	for i := range devChunkservers {
		chunkservers = append(chunkservers, &Chunkserver{
			Dir: filepath.Join(d.Dir, fmt.Sprint("chunkserver", i+1)), Listen: address.Loopback(d.APIPort + chunkserverOffset + i),
			Servers: addresses, Store: d.Store, Identity: d.Identity, Version: d.Version, Log: d.Log,
		})
	}
	if err := checkConversions(ctx, chunkservers); err != nil {
		return err
	}
	d.Socket = cmp.Or(d.Socket, filepath.Join(d.Dir, "nbd.sock"))
	near := make(map[string]*wire.Server)
	for i, m := range members {
		s := &Server{
			ID: m.ID, Members: members, Dir: filepath.Join(d.Dir, fmt.Sprint("server", i+1)),
			Identity: d.Identity, Version: d.Version, Log: d.Log, locate: d.locate, gatewaySocket: d.Socket,
			anonymousData: true, near: near,
		}
		err := s.open(ctx)
		if errors.Is(err, cluster.ErrExpelled) { // removed in an earlier run
			continue
		}
		if err != nil {
			return err
		}
		d.servers = append(d.servers, s)
	}
	for _, c := range chunkservers {
		if err := c.open(); err != nil {
			return err
		}
		d.chunkservers = append(d.chunkservers, c)
		near[c.Listen.String()] = c.server.Wire()
	}
	g := &Gateway{
		Dir: filepath.Join(d.Dir, "gateway"), Servers: addresses, NBD: address.Loopback(d.NBDPort), Socket: d.Socket,
		Identity: d.Identity, Version: d.Version, Log: d.Log, near: near,
	}
	if err := g.open(); err != nil {
		return err
	}
	d.gateway = g
	return nil
}

// locate returns a server's current addresses, ignoring the recorded one, because APIPort moves all
// servers.
func (d *Dev) locate(id, raft string) cluster.Server {
	members := d.Members()
	if i := slices.IndexFunc(members, func(m address.Member) bool { return m.ID == id }); i >= 0 {
		return members[i].Server()
	}
	return address.Locate(id, raft)
}

// serve serves until ctx ends or a role fails, and closes everything.
func (d *Dev) serve(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	// Stop the gateway first, because it needs the other roles to detach its volumes.
	others, stopOthers := context.WithCancel(context.WithoutCancel(ctx))
	defer stopOthers()
	for _, s := range d.servers {
		g.Go(func() error {
			if err := s.serve(others); !errors.Is(err, cluster.ErrExpelled) {
				return err
			}
			return nil // the other servers continue
		})
	}
	// Start the chunkservers in order, so that their IDs match their directory names.
	// A chunkserver that fails before it joins, as with a corrupt database, must not hold back the others.
	first := make(chan struct{})
	close(first)
	var joined, failed <-chan struct{} = first, nil
	for _, c := range d.chunkservers {
		previousJoined, previousFailed, ended := joined, failed, make(chan struct{})
		joined, failed = c.server.Joined(), ended
		g.Go(func() error {
			select {
			case <-previousJoined:
			case <-previousFailed:
			case <-others.Done():
			}
			err := c.serveOnce(others)
			close(ended)
			return c.serveAgain(others, err)
		})
	}
	g.Go(func() error {
		defer stopOthers()
		return d.gateway.serve(ctx)
	})
	g.Go(func() error {
		if d.awaitReady(ctx) {
			notifyReady(d.Ready)
		}
		return nil
	})
	return errors.Join(g.Wait(), d.dir.Release())
}

// awaitReady waits until the cluster is ready. It returns false if ctx ends first.
func (d *Dev) awaitReady(ctx context.Context) bool {
	tick := time.NewTicker(readyPoll)
	defer tick.Stop()
	for !d.ready(ctx) {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// ready reports whether every server has finished startup and knows a leader, a pool exists,
// and the gateway has a session.
func (d *Dev) ready(ctx context.Context) bool {
	placed := false
	for _, s := range d.present() {
		_, self, known := s.coordinator.Leader()
		if !self && !known || s.metadata.Ready() != nil {
			return false
		}
		if self {
			err := s.coordinator.Read(ctx, func(state *fsm.State) error {
				placed = len(state.Pools()) > 0
				return nil
			})
			placed = placed && err == nil
		}
	}
	if !placed {
		return false
	}
	_, err := d.gateway.session.List(ctx, "")
	return err == nil
}

// close closes roles that were opened but never served.
func (d *Dev) close() error {
	var errs []error
	for _, c := range d.chunkservers {
		errs = append(errs, c.close())
	}
	for _, s := range d.servers {
		errs = append(errs, s.close())
	}
	return errors.Join(append(errs, d.dir.Release())...)
}
