package csi

import (
	"context"
	"slices"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/localsnap/localsnap/api/client"
)

// KubeVirt migrates a virtual machine only if its claims are ReadWriteMany. A class with the
// parameter migratable offers that mode for block claims, on two nodes at most: the second node's
// disk is paired with the first's. It is not a shared disk, because each change of the node that
// does I/O costs a handover.

// multiWriter reports whether a capability lets several nodes write.
func multiWriter(c *csi.VolumeCapability) bool {
	return c.GetAccessMode().GetMode() == csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER
}

// migratable reports whether a volume context allows multiWriter.
func migratable(volumeContext map[string]string) bool { return volumeContext[keyMigratable] == "true" }

// keySource is the key, in the publish context, of the reservation that a node may pair with. A node
// that was evicted may still stage the volume. It must not pair with its replacement, which runs
// another instance of the same virtual machine.
const keySource = "migrationSource"

// elsewhere returns the reservations that other nodes have of a volume's head.
func (d *Driver) elsewhere(ctx context.Context, volume, node string) ([]client.Reservation, error) {
	found, err := d.API.GetReservations(ctx, client.ReservationsRequest{User: d.User, File: volume, Page: client.Page{Limit: 1000}})
	if err != nil || len(found.Reservations) == 0 {
		return nil, err
	}
	ids, err := d.NodeIDs(ctx, volume, node)
	return slices.DeleteFunc(found.Reservations, func(r client.Reservation) bool { return r.Name != "" || slices.Contains(ids, r.Machine) }), err
}

// migrationSource returns the reservation that a further writer can pair with, if there is one.
func migrationSource(others []client.Reservation) (client.Reservation, bool) {
	if len(others) != 1 || others[0].Readonly || others[0].Purpose != Purpose {
		return client.Reservation{}, false
	}
	return others[0], true
}
