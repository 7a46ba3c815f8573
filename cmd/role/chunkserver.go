package role

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"

	"golang.org/x/sync/errgroup"

	"github.com/localsnap/localsnap/chunkserver"
	"github.com/localsnap/localsnap/chunkserver/store"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/sleep"
)

// Chunkserver stores replicas of volume data.
type Chunkserver struct {
	Dir     string           // data directory
	Listen  address.HostPort // address for gateways and other chunkservers
	Servers []address.Server
	Host    string           // name of the machine; defaults to the host of Listen
	Zone    string           // failure domain that the machine shares with others
	Class   string           // kind of disk; empty for the default class
	Metrics address.HostPort // optional TCP address for metrics, in addition to the admin socket
	Store   store.Options

	AllAddresses bool // listen on all of the machine's addresses, not only on that of Listen

	Identity *identity.Identity // nil disables TLS
	Version  string             // program version
	Log      *slog.Logger       // nil disables logging
	Ready    func()             // optional; called when the chunkserver accepts requests

	network network // default sockets

	journalDisk func() string // see chunkserver.Config.JournalDevice

	node   *Node // nil unless the chunkserver is part of one
	admin  *admin
	server *chunkserver.Server
}

// Validate returns an error for the first invalid field.
func (c *Chunkserver) Validate() error {
	if c.Dir == "" {
		return errNoDirectory
	}
	if !c.Listen.Reachable() {
		return fmt.Errorf("a chunkserver cannot listen on %s: specify the host and port at which other processes reach it", c.Listen)
	}
	for _, domain := range []struct{ kind, name string }{{"host", c.Host}, {"zone", c.Zone}} {
		if domain.name == "" {
			continue
		}
		if err := fsm.CheckNewName(domain.name); err != nil {
			return fmt.Errorf("%s: %w", domain.kind, err)
		}
	}
	if c.Class != "" {
		return fsm.CheckPoolName(c.Class)
	}
	return nil
}

// Run serves until ctx ends or the store fails.
func (c *Chunkserver) Run(ctx context.Context) error {
	if err := c.open(); err != nil {
		return err
	}
	forgetJournals()
	return c.serve(ctx)
}

// runOnce is Run for a caller that restarts the chunkserver itself.
func (c *Chunkserver) runOnce(ctx context.Context) error {
	if err := c.open(); err != nil {
		return err
	}
	forgetJournals()
	return c.serveOnce(ctx)
}

// forgetJournals returns to the OS the memory that journal replay used. The garbage collector would
// keep it until the heap has doubled, which a machine that serves its own disk may not be able to
// afford.
func forgetJournals() { debug.FreeOSMemory() }

// open opens the store and the listeners. The caller must then call serve or close.
func (c *Chunkserver) open() (err error) {
	if err := c.Validate(); err != nil {
		return err
	}
	log := logger(c.Log, "chunkserver", c.Listen.String())
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("drive at %s: %w", c.Dir, err), c.close())
		}
	}()
	c.network = orSockets(c.network)
	listeners, err := c.network.listenForPeers(c.Listen, c.AllAddresses, c.Identity, log)
	if err != nil {
		return err
	}
	at := locationOf(c.Dir)
	config := chunkserver.Config{
		Dir: c.Dir, Servers: address.Controls(c.Servers), Listeners: listeners, Address: c.Listen.String(), Host: c.Host, Zone: c.Zone, Class: c.Class,
		Dial: c.network.dialer(c.Identity, identity.Server, identity.Chunkserver), Store: c.Store, Log: log, Build: c.Version, System: at.System, Medium: at.Medium(),
		JournalDevice: c.journalDisk,
	}
	if paths := c.node.network().paths; paths != nil {
		config.Paths = paths
	}
	if c.server, err = chunkserver.New(config); err != nil {
		hangUp(listeners...)
		if _, ofJournal := errors.AsType[*store.JournalError](err); ofJournal && c.node == nil {
			return fmt.Errorf("%w; only a node manages journal devices: connect the device, start the drive in its node, and run localsnap drive journal --remove", err)
		}
		return err
	}
	if c.admin, err = c.network.openAdmin(c.Dir, log); err != nil {
		return err
	}
	return c.admin.expose(c.network, c.Metrics, c.Identity)
}

// serve is like serveOnce, but opens the store again if that rebuilds its corrupt database.
func (c *Chunkserver) serve(ctx context.Context) error { return c.serveAgain(ctx, c.serveOnce(ctx)) }

// serveAgain continues serve after serveOnce has returned err.
func (c *Chunkserver) serveAgain(ctx context.Context, err error) error {
	for errors.Is(err, store.ErrReopen) && sleep.For(ctx, minRestartPause) == nil {
		c.admin, c.server = nil, nil
		if err := c.open(); err != nil {
			return err
		}
		err = c.serveOnce(ctx)
	}
	return err
}

// serveOnce serves until ctx ends or the store fails, and closes everything.
func (c *Chunkserver) serveOnce(ctx context.Context) error {
	metrics := roleRegistry("chunkserver", c.Version, chunkserverFigures(c.server))
	c.admin.serveMetrics(newRegistry(metrics, c.Identity))
	withdraw := c.node.publish(roleMetrics{visible: everyone(metrics), drive: c.Listen.String()})
	notifyReady(c.Ready)
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return c.server.Run(ctx) })
	g.Go(func() error { return c.admin.Run(ctx) })
	g.Go(func() error { return c.Identity.Watch(ctx) })
	err := g.Wait()
	withdraw()
	return errors.Join(err, c.close())
}

// close closes what has been opened.
func (c *Chunkserver) close() error {
	c.admin.close()
	if c.server == nil {
		return nil
	}
	return c.server.Close()
}
