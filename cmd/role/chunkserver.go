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
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cluster/identity"
	"github.com/localsnap/localsnap/fsm"
)

// Chunkserver keeps copies of the data.
type Chunkserver struct {
	Dir     string           // for the chunks
	Listen  address.HostPort // where gateways and other chunkservers reach this one
	Servers []address.Server
	Host    string           // name of the machine; default the host of Listen
	Zone    string           // name of what the machine shares with others
	Metrics address.HostPort // where there are metrics, too; zero: only at the admin socket
	Store   store.Options

	Identity *identity.Identity // nil: connections are not secured
	Version  string             // of the program
	Log      *slog.Logger       // nil: nothing is logged
	Ready    func()             // is called when the chunkserver takes requests; may be nil

	admin  *admin
	server *chunkserver.Server
}

// Validate tells what is wrong with the fields.
func (c *Chunkserver) Validate() error {
	if c.Dir == "" {
		return errNoDirectory
	}
	if !c.Listen.Reachable() {
		return fmt.Errorf("a chunkserver can't be at %s: say the host and port at which others reach it", c.Listen)
	}
	for _, place := range []struct{ kind, name string }{{"host", c.Host}, {"zone", c.Zone}} {
		if place.name == "" {
			continue
		}
		if err := fsm.CheckNewName(place.name); err != nil {
			return fmt.Errorf("%s: %w", place.kind, err)
		}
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

// forgetJournals gives memory back after stores were opened, which have read whole segments of
// their journals. The collector would leave them until there is as much again, and a machine that
// serves its own disk may not have that.
func forgetJournals() { debug.FreeOSMemory() }

// open opens the store and listens. Then serve must be called, or close.
func (c *Chunkserver) open() (err error) {
	if err := c.Validate(); err != nil {
		return err
	}
	log := logger(c.Log, "chunkserver", c.Listen.String())
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("chunkserver %s: %w", c.Dir, err), c.close())
		}
	}()
	listeners, err := listenForPeers(c.Listen, c.Identity, log)
	if err != nil {
		return err
	}
	c.server, err = chunkserver.New(chunkserver.Config{
		Dir: c.Dir, Servers: address.Controls(c.Servers), Listeners: listeners, Address: c.Listen.String(), Host: c.Host, Zone: c.Zone,
		Dial: c.Identity.Dialer(identity.Server, identity.Chunkserver), Store: c.Store, Log: log, Build: c.Version,
	})
	if err != nil {
		hangUp(listeners...)
		return err
	}
	if c.admin, err = openAdmin(c.Dir, log); err != nil {
		return err
	}
	return c.admin.expose(c.Metrics, c.Identity)
}

// serve serves until ctx ends or the store fails, and closes everything.
func (c *Chunkserver) serve(ctx context.Context) error {
	c.admin.tell(newRegistry("chunkserver", c.Version, c.Identity, chunkserverFigures(c.server)))
	tell(c.Ready)
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return c.server.Run(ctx) })
	g.Go(func() error { return c.admin.Run(ctx) })
	g.Go(func() error { return c.Identity.Watch(ctx) })
	return errors.Join(g.Wait(), c.close())
}

// close closes what has been opened.
func (c *Chunkserver) close() error {
	c.admin.close()
	if c.server == nil {
		return nil
	}
	return c.server.Close()
}
