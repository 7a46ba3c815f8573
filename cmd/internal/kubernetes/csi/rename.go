package csi

import (
	"context"
	"crypto/sha256"
	"fmt"
	"path"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk"
)

// A node's ID changes when an upgrade replaces its host name by its Kubernetes name. The volumes that
// it has attached then keep the old ID in their reservations, and Kubernetes may unpublish them with
// either. So the node records both IDs as a directory .nodes/.renamed/VOLUME/NEW_OLD, until the volume
// is unpublished. The record is per volume, because several nodes can have the same host name.

// renamedDir returns the directory of the records of one volume.
func (d *Driver) renamedDir(volume string) string {
	return path.Join(d.nodes(), ".renamed", fmt.Sprintf("%.16x", sha256.Sum256([]byte(volume))))
}

// recordRenames records the other IDs under which this node has reserved volumes.
func (d *Driver) recordRenames(ctx context.Context) error {
	disks, err := d.Disks.Disks()
	if err != nil {
		return err
	}
	for _, attached := range disks {
		if err := d.recordRename(ctx, attached); err != nil {
			return fmt.Errorf("record the node of %s: %w", attached.Volume, err)
		}
	}
	return nil
}

func (d *Driver) recordRename(ctx context.Context, attached disk.Disk) error {
	if attached.Reservation == "" {
		return nil
	}
	found, err := d.API.GetReservations(ctx, client.ReservationsRequest{User: d.User, UUID: attached.Reservation})
	if client.Refused(err, client.NotExist) || client.Refused(err, client.InvalidUser) { // revoked, or not a disk of this driver
		return nil
	}
	if err != nil || len(found.Reservations) == 0 {
		return err
	}
	r := found.Reservations[0]
	if r.Purpose != Purpose || r.Machine == d.Node {
		return nil
	}
	dir := d.renamedDir(r.File)
	return d.createDirs(ctx, path.Dir(dir), dir, path.Join(dir, d.Node+"_"+r.Machine))
}

// NodeIDs returns node, and the other IDs that the same node may have in the reservations of a volume.
func (d *Driver) NodeIDs(ctx context.Context, volume, node string) ([]string, error) {
	ids, _, err := d.renames(ctx, volume, node)
	return ids, err
}

// renames is like NodeIDs, and also returns the paths of the records.
func (d *Driver) renames(ctx context.Context, volume, node string) (ids, records []string, err error) {
	found, err := d.API.ListFile(ctx, client.ListFileRequest{User: d.User, Dir: d.renamedDir(volume), Page: client.Page{Limit: 1000}})
	if err != nil && !client.Refused(err, client.NotExist) {
		return nil, nil, err
	}
	ids = []string{node}
	for _, f := range found.FileInfos {
		current, former, _ := strings.Cut(path.Base(f.File), "_") // Kubernetes names have no underscore
		if node == current || node == former {
			ids, records = append(ids, current, former), append(records, f.File)
		}
	}
	return ids, records, nil
}

// deleteRecords deletes records of a volume, and their directory once it is empty.
func (d *Driver) deleteRecords(ctx context.Context, records []string) error {
	for _, record := range records {
		err := d.API.DeleteFile(ctx, client.DeleteFileRequest{User: d.User, File: record})
		if err != nil && !client.Refused(err, client.NotExist) {
			return err
		}
		_ = d.API.DeleteFile(ctx, client.DeleteFileRequest{User: d.User, File: path.Dir(record)}) // fails while other nodes have records
	}
	return nil
}
