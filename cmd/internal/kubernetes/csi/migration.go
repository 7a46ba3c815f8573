package csi

import (
	"context"
	"fmt"
	"slices"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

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

// pairingSource returns the node with which this one may pair, or "". Published is the keySource of its publish context.
func (d *Driver) pairingSource(ctx context.Context, volume, published string) (string, error) {
	others, err := d.elsewhere(ctx, volume, d.Node)
	source, ok := migrationSource(others)
	if err != nil || !ok {
		return "", err
	}
	if source.UUID == published {
		return source.Machine, nil
	}
	permits, err := d.permits(ctx, volume)
	if !slices.Contains(permits, permit{d.Node, source.UUID}) {
		return "", err
	}
	return source.Machine, nil
}

// explainOccupied replaces the error for a volume that another node's pod has. The cluster would advise
// ending that reservation, which takes the disk from the running pod.
func (d *Driver) explainOccupied(ctx context.Context, volume string, cause error) error {
	if !client.Refused(cause, client.Occupied) {
		return cause
	}
	others, err := d.elsewhere(ctx, volume, d.Node)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(others, func(r client.Reservation) bool { return r.Purpose == Purpose && !r.Doubtful })
	if i < 0 {
		return cause
	}
	return refuse(codes.FailedPrecondition, fmt.Sprintf("%s is in use by a pod on %s: wait until that pod has stopped. "+
		"If this is a migration, cancel it, and start it again once kubectl get volumeattachments no longer lists the volume on %s", volume, others[i].Machine, d.Node))
}

// stillPaired returns the error for a third node. The source of the last migration may be unable to unstage the volume.
func stillPaired(volume string, a, b client.Reservation) error {
	return refuse(codes.FailedPrecondition, fmt.Sprintf("%s is attached to %s and %s for a migration. "+
		"If that has ended, read the driver's log on the node that the guest has left: its LVM or RAID may hold the disk", volume, a.Machine, b.Machine))
}
