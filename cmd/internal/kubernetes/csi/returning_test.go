package csi

import (
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func (m oneDisk) Disk(string) (disk.Disk, error) { return m.disk, nil }

// A virtual machine migrates from a over b to c. It may return to either, until the volume is unpublished.
func TestPermitsFollowGuest(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api, gateway := apitest.Cluster(t)
	p, ctx := newProvisioner(t, api, "guests"), t.Context()
	p.want(codes.OK, p.create("vm", 1, ""))
	volume := p.id("vm")
	d := &Driver{API: api, User: "guests", Dir: "/guests"}
	p.want(codes.OK, d.createDirs(ctx, d.nodes()))
	var source client.Reservation
	for _, name := range []string{"a", "b", "c"} {
		target, err := api.CreateReservation(ctx, client.CreateReservationRequest{User: d.User, File: volume, Machine: name, Device: "d", Purpose: Purpose, With: source.UUID})
		p.want(codes.OK, err)
		if source.UUID != "" {
			d.Node, d.Disks = source.Machine, oneDisk{disk: disk.Disk{Reservation: source.UUID}}
			for range 2 { // the first unstage is killed before it detaches
				p.want(codes.OK, d.permitReturn(ctx, volume))
			}
			p.want(codes.OK, api.DeleteReservation(ctx, client.DeleteReservationRequest{User: d.User, UUID: source.UUID}))
		}
		remote, err := nbd.Client{Address: gateway}.Open(ctx, target.Export())
		p.want(codes.OK, err)
		defer remote.Close(false)
		source = target
	}
	for name, want := range map[string]string{"a": "c", "b": "c", "stranger": ""} {
		d.Node = name
		if got, err := d.pairingSource(ctx, volume, ""); err != nil || got != want {
			t.Errorf("%s pairs with %q, %v; want %q", name, got, err, want)
		}
		_, err := controller{driver: d}.ControllerUnpublishVolume(ctx, &csi.ControllerUnpublishVolumeRequest{VolumeId: volume, NodeId: name})
		p.want(codes.OK, err)
	}
	_, err := api.ListFile(ctx, client.ListFileRequest{User: d.User, File: d.permitsDir(volume)})
	p.want(codes.NotFound, err)
}
