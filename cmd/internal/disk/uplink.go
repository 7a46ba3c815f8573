package disk

import (
	"context"
	"errors"
	"net"
	"sync"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/tunnel"
)

// An uplink lets a background process of a remote disk reach the cluster, with the credentials in the disk's record.
type uplink struct {
	machine *Machine // without an API
	disk    Disk
	connect func(Remote) (*client.Client, error)

	mu     sync.Mutex
	api    *client.Client // nil until connect has succeeded
	dialer *tunnel.Dialer
	outage outage
}

func (m *Machine) newUplink(d Disk, connect func(Remote) (*client.Client, error)) *uplink {
	return &uplink{machine: m, disk: d, connect: connect, outage: outage{dir: d.Remote.Dir, log: m.log()}}
}

// connectedMachine returns a machine with the disk's cluster and user.
func (u *uplink) connectedMachine() (*Machine, error) {
	api, _, err := u.cluster()
	m := *u.machine
	m.API, m.User = api, u.disk.Remote.User
	return &m, err
}

// cluster returns the clients of the disk's cluster. It fails until the token file is readable.
func (u *uplink) cluster() (*client.Client, *tunnel.Dialer, error) {
	u.mu.Lock()
	defer u.mu.Unlock()

	if u.api == nil {
		api, err := u.connect(*u.disk.Remote)
		if err != nil {
			return nil, nil, err
		}
		u.api = api
		u.dialer = tunnel.NewDialer(api.HTTP, api.URLs())
		u.dialer.Token, u.dialer.ReloadToken, u.dialer.Log = api.Token, api.ReloadToken, u.machine.log()
	}
	return u.api, u.dialer, nil
}

// Dial opens a connection for NBD.
func (u *uplink) Dial(ctx context.Context) (conn net.Conn, err error) {
	_, dialer, err := u.cluster()
	if err == nil {
		conn, err = dialer.Dial(ctx)
	}
	u.recordDial(err)
	return conn, err
}

// recordDial logs an outage, and shows it in Disk.Lost and Remote.LastError.
func (u *uplink) recordDial(err error) {
	u.mu.Lock()
	defer u.mu.Unlock()

	switch {
	case err == nil:
		u.machine.setLost(u.disk.Name, false)
		u.outage.end()
	case u.outage.active() && errors.Is(err, context.Canceled): // it would hide the outage's cause
	case u.outage.active():
		u.outage.fail(err)
	case !u.disk.relayID().Connected():
		u.outage.fail(err)
		u.machine.setLost(u.disk.Name, true)
	}
}

// reloadToken lets the client see a new token while the old one still works. The new one's file may be gone later.
func (u *uplink) reloadToken() {
	if api, _, err := u.cluster(); err == nil && api.ReloadToken != nil {
		_, _ = api.ReloadToken() // the next dial repeats the call, and uses its result
	}
}
