package gateway

import (
	"context"
	"fmt"
	"time"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/volume"
)

// RemoteExports returns the exports for one connection of a user whom the caller has authenticated.
// An administrator can open the volumes of all users.
//
// A load balancer may keep such a connection open after its client has left, and deliver its writes late. So the
// client can open only snapshots, and reservations with a connection number. Rate limits apply to all its requests.
func (g *Gateway) RemoteExports(user string, admin bool) nbd.Exports {
	// A user can have many clients, so the name must not make one of them look like another that reconnects.
	client := Client{Name: uuid.NewString(), User: user}
	if admin {
		client.User = chunk.RootUser
	}
	return remoteExports{exports{gateway: g, client: client, holder: user}}
}

type remoteExports struct{ exports }

var errUnnumbered = fmt.Errorf("%w: this route opens only snapshots and reservations: reserve the volume, and open %sUUID%sNUMBER",
	nbd.ErrForbidden, diskPrefix, connectionInfix)

func (e remoteExports) Stat(ctx context.Context, name string) (nbd.Info, error) {
	if !opensRemotely(name) {
		return nbd.Info{}, errUnnumbered
	}
	return e.exports.Stat(ctx, name)
}

func (e remoteExports) Open(ctx context.Context, name string) (nbd.Device, error) {
	if !opensRemotely(name) {
		return nil, errUnnumbered
	}

	opened, err := e.exports.Open(ctx, name)
	if err != nil {
		return nil, err
	}
	d := opened.(device)
	d.unlimited = false
	return d, nil
}

func opensRemotely(name string) bool {
	if !isDisk(name) {
		return parseName(name).snapshot != ""
	}

	disk, options := cutOptions(name)
	_, byUUID := reservationOf(disk) // a key would stand for a disk of the gateway's own machine
	return byUUID && options.connection != 0
}

// Waits returns the copysets for which the device's requests are being retried. See volume.Volume.Waits.
func (d device) Waits() map[chunk.CopysetID]time.Duration {
	var current attached
	switch handle := d.use.(type) {
	case *Disk:
		current = handle.serving()
	case *Device:
		current = handle.attached
	}

	if v, ok := current.(*volume.Volume); ok {
		return v.Waits()
	}
	return nil
}
