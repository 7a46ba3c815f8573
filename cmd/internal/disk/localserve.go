package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/localdisk"
	"github.com/localsnap/localsnap/cmd/internal/disk/internal/overlayprocess"
	"github.com/localsnap/localsnap/internal/sleep"
)

// ServeOverlay is the main function of the command "overlay" of Machine.Program. It serves the named disk, which has a
// LocalStore, until that fails or is detached, or until ctx ends. connect returns a client for a remote disk's cluster.
func (m *Machine) ServeOverlay(ctx context.Context, name string, connect func(Remote) (*client.Client, error)) error {
	d, err := m.read(name)
	if err != nil {
		return err
	}
	if !d.writesLocally() {
		return fmt.Errorf("%s does not write locally, and needs no overlay", d.Volume)
	}

	route, reloadToken := d.gatewayRoute(), func() {}
	if d.Remote != nil {
		u := m.newUplink(d, connect)
		route, reloadToken = u.route(), u.reloadToken
	}

	var following sync.WaitGroup
	defer following.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	following.Go(func() {
		defer stop()
		for sleep.For(ctx, relayPeriod) == nil && isRecorded(m.dirOf(name), d) {
			reloadToken()
		}
	})

	return d.overlay().Serve(ctx, overlayprocess.Task{
		Open:    func(ctx context.Context) (*localdisk.Disk, error) { return m.openLocal(ctx, d, route) },
		File:    d.fuseDevice().File(),
		Explain: d.Local.explain,
	})
}

// OpenLocal opens the private copy of a job for an NBD server in this process, which needs no root. It uses the
// Volume, Reservation, Patience and Local of w. discard ends the disk, and fails its requests in flight.
func (m *Machine) OpenLocal(ctx context.Context, w Wish, gateway nbd.Client) (exports nbd.Exports, discard func(), err error) {
	d := m.newDisk(w)
	d.Reservation, d.Remote = w.Reservation, m.Remote
	if _, err := m.describeClaim(ctx, &d); err != nil {
		return nil, nil, err
	}

	opened, err := m.openLocal(ctx, d, route{gateway, func(ctx context.Context) bool { return m.isReplaced(ctx, d) }})
	if err != nil {
		return nil, nil, d.Local.explain(err)
	}

	var reporting sync.WaitGroup
	reporting.Go(func() {
		<-opened.Life().Done()
		if cause := context.Cause(opened.Life()); cause != context.Canceled {
			m.reportFailure(d, d.Local.explain(cause))
		}
	})
	return opened.Exports(), func() { opened.Close(); reporting.Wait() }, nil
}

// A route leads a disk with local writes to its cluster.
type route struct {
	gateway nbd.Client
	// hasEnded confirms that the reservation has ended. A gateway gives the same refusal for some errors of its own.
	hasEnded func(context.Context) bool
}

// gatewayRoute is the route of a process without credentials for the API. It believes a gateway that keeps refusing.
func (d Disk) gatewayRoute() route {
	return route{nbd.Client{Address: d.Gateway}, func(ctx context.Context) bool {
		return sleep.For(ctx, relayPeriod) == nil && d.Rejected(ctx)
	}}
}

func (u *uplink) route() route {
	return route{nbd.Client{Address: u.disk.Remote.Servers, Dialer: u}, func(ctx context.Context) bool {
		m, err := u.connectedMachine()
		return err == nil && m.isReplaced(ctx, u.disk)
	}}
}

func (m *Machine) isReplaced(ctx context.Context, d Disk) bool {
	_, err := m.reservation(ctx, d)
	return errors.Is(err, ErrReplaced)
}

func (m *Machine) openLocal(ctx context.Context, d Disk, via route) (*localdisk.Disk, error) {
	dir, err := d.Local.open()
	if err != nil {
		return nil, err
	}

	confirmEnd := func(ctx context.Context) error {
		if via.hasEnded(ctx) {
			return errors.New(d.expiry())
		}
		return nil
	}
	cluster := cmp.Or(d.Remote, new(Remote)).Cluster // a machine's gateway belongs to one cluster

	ctx, cancel := context.WithTimeout(ctx, m.timeout())
	defer cancel()
	return localdisk.Open(ctx, dir, localdisk.Options{
		Gateway: via.gateway, Export: d.export(), Patience: d.Patience, ConfirmEnd: confirmEnd,
		User: cluster + "/" + m.User, Volume: d.Volume, Striped: !d.Cacheable,
	})
}
