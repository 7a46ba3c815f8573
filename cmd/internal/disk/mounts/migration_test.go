package mounts

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/disk"
	driver "github.com/localsnap/localsnap/cmd/internal/kubernetes/csi"
	"github.com/localsnap/localsnap/integration/testkit/pages"
)

// TestMigration makes the CSI calls of a KubeVirt migration to this node. The source is an NBD
// connection with another node's reservation. Each side sees the other's writes.
func TestMigration(t *testing.T) {
	m, ctx := newMachine(t, "", "plain"), t.Context()
	k := newKubelet(m)
	k.use.AccessMode.Mode = csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER
	create := func(migratable string) error {
		created, err := k.CreateVolume(ctx, &csi.CreateVolumeRequest{
			Name: "vm", VolumeCapabilities: []*csi.VolumeCapability{k.use}, Parameters: map[string]string{"migratable": migratable},
		})
		k.context = created.GetVolume().GetVolumeContext()
		return err
	}
	wantCode := func(what string, err error, want codes.Code) {
		t.Helper()
		if status.Code(err) != want {
			t.Errorf("%s: %v, want %v", what, err, want)
		}
	}
	wantCode("a file system claim", create("true"), codes.InvalidArgument)
	k.use.AccessType = &csi.VolumeCapability_Block{Block: new(csi.VolumeCapability_BlockVolume)}
	wantCode("an ordinary class", create("false"), codes.InvalidArgument)
	m.must(create("true"))

	source := m.openElsewhere("vm", "source", driver.Purpose)
	info, err := k.NodeGetInfo(ctx, new(csi.NodeGetInfoRequest))
	m.must(err)
	m.must(api.CreateDir(ctx, client.CreateDirRequest{User: user, File: m.volume(".nodes/third")}))
	publish := func(node string) error {
		reply, err := k.ControllerPublishVolume(ctx, &csi.ControllerPublishVolumeRequest{
			VolumeId: m.volume("vm"), NodeId: node, VolumeCapability: k.use, VolumeContext: k.context,
		})
		k.granted = reply.GetPublishContext()
		return err
	}
	// An evicted node was published before its replacement reserved the volume.
	wantCode("staging on an evicted node", k.stage("vm"), codes.FailedPrecondition)
	m.must(publish(info.NodeId))
	device, err := os.OpenFile(m.mount(k, "vm", "target"), os.O_RDWR|unix.O_DIRECT, 0)
	m.must(err)
	defer device.Close()
	m.must(publish(info.NodeId))
	wantCode("a third node", publish("third"), codes.FailedPrecondition)

	block, err := unix.Mmap(-1, 0, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE) // aligned for O_DIRECT
	m.must(err)
	defer unix.Munmap(block)
	for _, name := range []string{"first", "second"} {
		want := pattern(name)[:len(block)]
		m.must(source.WriteAt(ctx, want, 0))
		_, err = device.ReadAt(block, 0)
		m.must(err)
		_, err = device.WriteAt(block, 4096)
		m.must(err)
		got, err := source.Read(ctx, 4096, 4096)
		m.must(err)
		if !bytes.Equal(got, want) {
			t.Errorf("the target has copied %.40q, want %.40q", got, want)
		}
	}

	_, err = k.ControllerUnpublishVolume(ctx, &csi.ControllerUnpublishVolumeRequest{VolumeId: m.volume("vm"), NodeId: "source"})
	m.must(err)
	_, err = device.WriteAt(block, 0)
	m.must(err)
	if err := source.WriteAt(ctx, block, 0); err == nil {
		t.Error("the source writes after it was unpublished")
	}
	m.must(device.Close())
	m.unmount(k, "vm", "target")
}

// A virtual machine leaves this node, and returns before Kubernetes has unpublished the volume.
func TestMigrationBack(t *testing.T) {
	m, ctx := newMachine(t, "", "plain"), t.Context()
	k := newKubelet(m)
	k.use.AccessMode.Mode = csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER
	k.use.AccessType = &csi.VolumeCapability_Block{Block: new(csi.VolumeCapability_BlockVolume)}
	k.context = map[string]string{"migratable": "true"}
	info, err := k.NodeGetInfo(ctx, new(csi.NodeGetInfoRequest))
	m.must(err)
	migrateAway := func(name string) client.Reservation {
		m.must(commandLine{m}.create(name))
		m.must(k.stage(name))
		target, err := api.CreateReservation(ctx, client.CreateReservationRequest{
			User: user, File: m.volume(name), Machine: "target", Device: name, Purpose: driver.Purpose, With: m.reservations(name)[0].UUID,
		})
		m.must(err)
		m.must(k.unmount(name))
		remote, err := nbd.Client{Address: *gateway}.Open(ctx, target.Export())
		m.must(err)
		m.Cleanup(func() { remote.Close(false) })
		m.must(remote.WriteAt(ctx, make([]byte, 4096), 0))
		return target
	}
	revoke := func(id string) {
		m.must(api.DeleteReservation(ctx, client.DeleteReservationRequest{User: user, UUID: id}))
	}
	wantRefusal := func(name string) {
		t.Helper()
		if err := k.stage(name); status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "in use by a pod") {
			t.Errorf("%s: got %v, want a refusal that spares the running pod", name, err)
		}
	}

	target := migrateAway("evicted")
	m.must(k.stage("evicted"))
	for _, r := range m.reservations("evicted") {
		if r.Peer == target.UUID {
			revoke(r.UUID)
		}
	}
	m.must(k.unmount("evicted"))
	wantRefusal("evicted")

	revoke(migrateAway("restarted").UUID)
	_, err = api.CreateReservation(ctx, client.CreateReservationRequest{User: user, File: m.volume("restarted"), Machine: "target", Device: "new", Purpose: driver.Purpose})
	m.must(err)
	wantRefusal("restarted")

	migrateAway("unpublished")
	_, err = k.ControllerUnpublishVolume(ctx, &csi.ControllerUnpublishVolumeRequest{VolumeId: m.volume("unpublished"), NodeId: info.NodeId})
	m.must(err)
	wantRefusal("unpublished")
}

// TestPairWith checks which reservations attach pairs with, and that a takeover ends the peer.
func TestPairWith(t *testing.T) {
	m := newMachine(t, "", "plain")
	m.must(commandLine{m}.create("vm"))
	attach := func(args ...string) error {
		return m.run(append([]string{"attach", driverFlag(), m.volume("vm")}, args...)...)
	}
	m.openElsewhere("vm", "source", "")
	if err := attach("--pair-with", "another"); err == nil || len(m.attached()) > 0 {
		t.Fatalf("attach pairs with a machine that was not named: %v; attached: %v", err, m.attached())
	}
	out, err := m.command("attach", driverFlag(), m.volume("vm"), "--pair-with", "source").CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	if !*withNBD { // the virtual machine does not have the manual
		m.must(pages.CheckSample("../../../../docs/use/migration.md", "localsnap attach --pair-with", string(out)))
	}
	m.must(attach("--pair-with", "source")) // can be repeated
	if held := m.reservations("vm"); len(held) != 2 || held[0].Peer != held[1].UUID {
		t.Errorf("reservations: got %+v, want a pair", held)
	}
	m.must(attach("--take-over"))
	if held := m.reservations("vm"); len(held) != 1 || held[0].Machine == "source" {
		t.Errorf("reservations after a takeover: got %+v, want only this machine's", held)
	}
}

// A pairing ends a third reservation only on request, and never one with another purpose.
func TestPairEndsThird(t *testing.T) {
	m, ctx := newMachine(t, "", "plain"), t.Context()
	m.must(commandLine{m}.create("vm"))
	m.openElsewhere("vm", "source", "guests")
	_, err := api.CreateReservation(ctx, client.CreateReservationRequest{
		User: user, File: m.volume("vm"), Machine: "third", Device: "d", Purpose: "guests", With: m.reservations("vm")[0].UUID,
	})
	m.must(err)
	disks := disk.Machine{API: api, User: user, Gateway: *gateway, Dir: filepath.Join(m.tmp, "disks")}
	for _, c := range []struct {
		purpose         string
		endThird, pairs bool
	}{{"guests", false, false}, {"others", true, false}, {"guests", true, true}} {
		_, err := disks.Attach(ctx, disk.Wish{Volume: m.volume("vm"), Fuse: !*withNBD, PairWith: "source", Purpose: c.purpose, EndThird: c.endThird})
		held := m.reservations("vm")
		third := slices.ContainsFunc(held, func(r client.Reservation) bool { return r.Machine == "third" })
		if (err == nil) != c.pairs || third == c.pairs || len(held) != 2 {
			t.Errorf("%+v: %v, with the reservations %+v", c, err, held)
		}
	}
}

// openElsewhere connects to a volume as the disk of another machine.
func (m *machine) openElsewhere(name, machine, purpose string) *nbd.Remote {
	m.Helper()
	r, err := api.CreateReservation(m.Context(), client.CreateReservationRequest{User: user, File: m.volume(name), Machine: machine, Device: "d", Purpose: purpose})
	m.must(err)
	remote, err := nbd.Client{Address: *gateway}.Open(m.Context(), r.Export())
	m.must(err)
	m.Cleanup(func() { remote.Close(false) })
	return remote
}
