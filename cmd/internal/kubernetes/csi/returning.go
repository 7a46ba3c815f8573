package csi

import (
	"context"
	"crypto/sha256"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/disk"
)

// If a virtual machine migrates back within seconds, Kubernetes reuses the node's VolumeAttachment, whose
// publish context is then out of date. So a node that unstages a paired disk leaves itself a permit to
// pair with that peer again. An evicted node has lost its reservation, and therefore gets no permit.
//
// A permit is the directory .nodes/.returning/VOLUME/NODE_RESERVATION. It ends when the node stages the
// volume, or when the volume is unpublished from the node.
type permit struct {
	node   string
	source string // UUID of a reservation
}

func (d *Driver) permitsDir(volume string) string {
	return path.Join(d.nodes(), ".returning", fmt.Sprintf("%.16x", sha256.Sum256([]byte(volume))))
}

func (d *Driver) permitPath(volume string, p permit) string {
	return path.Join(d.permitsDir(volume), p.node+"_"+p.source)
}

func (d *Driver) permits(ctx context.Context, volume string) (all []permit, err error) {
	found, err := d.API.ListFile(ctx, client.ListFileRequest{User: d.User, Dir: d.permitsDir(volume), Page: client.Page{Limit: 1000}})
	if client.Refused(err, client.NotExist) {
		return nil, nil
	}
	for _, f := range found.FileInfos {
		node, source, _ := strings.Cut(path.Base(f.File), "_") // Kubernetes names have no underscore
		all = append(all, permit{node, source})
	}
	return all, err
}

// permitReturn records a permit if this node's disk is paired. It also passes the permits for this
// disk on to the peer, because the virtual machine may return to an earlier node.
func (d *Driver) permitReturn(ctx context.Context, volume string) error {
	staged, err := d.Disks.Disk(disk.NameOf(volume))
	if err != nil || staged.Reservation == "" { // the detach reports an unreadable record
		return nil
	}
	found, err := d.API.GetReservations(ctx, client.ReservationsRequest{User: d.User, UUID: staged.Reservation})
	if client.Refused(err, client.NotExist) {
		return nil
	}
	if err != nil || len(found.Reservations) == 0 || found.Reservations[0].Peer == "" {
		return err
	}
	own := found.Reservations[0]
	earlier, err := d.permits(ctx, volume)
	if err != nil {
		return err
	}
	dir := d.permitsDir(volume)
	dirs := []string{path.Dir(dir), dir, d.permitPath(volume, permit{d.Node, own.Peer})}
	for _, p := range earlier {
		if p.source == own.UUID {
			dirs = append(dirs, d.permitPath(volume, permit{p.node, own.Peer}))
		}
	}
	return d.createDirs(ctx, dirs...)
}

// endPermits deletes the permits of the given nodes. An empty name stands for all nodes.
func (d *Driver) endPermits(ctx context.Context, volume string, nodes ...string) error {
	all, err := d.permits(ctx, volume)
	if err != nil {
		return err
	}
	var records []string
	for _, p := range all {
		if slices.Contains(nodes, p.node) || slices.Contains(nodes, "") {
			records = append(records, d.permitPath(volume, p))
		}
	}
	return d.deleteRecords(ctx, records)
}
