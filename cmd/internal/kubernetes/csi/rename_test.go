package csi

import (
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// oneDisk is a machine that can only list its disk.
type oneDisk struct {
	diskChanges
	disk disk.Disk
}

type diskChanges = disk.Disks

func (m oneDisk) Disks() ([]disk.Disk, error) { return []disk.Disk{m.disk}, nil }

// A volume that was attached under the node's host name stays that node's, and is fenced by either ID.
func TestRenamedNode(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api, _ := apitest.Cluster(t)
	p, ctx := newProvisioner(t, api, "renamed"), t.Context()
	p.want(codes.OK, p.create("db", 1, ""))
	volume := p.id("db")
	d := &Driver{API: api, User: "renamed", Dir: "/renamed", Node: "n1.example"}
	c := controller{driver: d}
	reserve := func(machine string) client.Reservation {
		r, err := api.CreateReservation(ctx, client.CreateReservationRequest{User: d.User, File: volume, Machine: machine, Device: "disk", Purpose: Purpose})
		p.want(codes.OK, err)
		return r
	}
	publish := func(node string) error {
		_, err := c.ControllerPublishVolume(ctx, &csi.ControllerPublishVolumeRequest{VolumeId: volume, NodeId: node, VolumeCapability: ext4})
		return err
	}
	unpublish := func(node string) {
		_, err := c.ControllerUnpublishVolume(ctx, &csi.ControllerUnpublishVolumeRequest{VolumeId: volume, NodeId: node})
		p.want(codes.OK, err)
	}
	for _, test := range []struct{ reservedAs, unpublishedAs string }{{"host", d.Node}, {"host", "host"}, {d.Node, "host"}} {
		old := reserve("host")
		d.Disks = oneDisk{disk: disk.Disk{Reservation: old.UUID}}
		_, err := node{driver: d}.NodeGetInfo(ctx, nil)
		p.want(codes.OK, err)
		p.want(codes.OK, d.createDirs(ctx, d.nodeDir("n2")))
		if test.reservedAs != old.Machine { // staged again within the same attachment
			p.want(codes.OK, api.DeleteReservation(ctx, client.DeleteReservationRequest{User: d.User, UUID: old.UUID}))
			reserve(test.reservedAs)
		}
		p.want(codes.OK, publish(d.Node))
		unpublish("n2")
		p.want(codes.FailedPrecondition, publish("n2"))
		unpublish(test.unpublishedAs)
		p.want(codes.OK, publish("n2"))
		_, err = api.ListFile(ctx, client.ListFileRequest{User: d.User, File: d.renamedDir(volume)})
		p.want(codes.NotFound, err)
	}
}
