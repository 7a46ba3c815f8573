package claims

import (
	"context"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	spec "github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/cmd/internal/kubernetes/csi"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

const driverUser = "kubernetes"

// A provisioner calls a driver, as Kubernetes' sidecar does.
type provisioner struct {
	ctx        context.Context
	driver     *csi.Driver
	gateway    string // its NBD address
	controller spec.ControllerClient
	volumes    int // how many volumes it has created
}

func newProvisioner(t *testing.T) *provisioner {
	api, gateway := apitest.Cluster(t)
	driver := &csi.Driver{API: api, User: driverUser, Dir: "/kubernetes", Disks: new(apitest.Machine), Log: slog.New(slog.DiscardHandler)}
	socket := filepath.Join(t.TempDir(), "csi.sock")
	ctx, stop := context.WithTimeout(t.Context(), 5*time.Minute)
	var serving sync.WaitGroup
	t.Cleanup(serving.Wait)
	t.Cleanup(stop)
	serving.Go(func() {
		if err := driver.Serve(ctx, socket, ""); err != nil {
			t.Error(err)
		}
	})
	conn, err := grpc.NewClient("unix://"+socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return &provisioner{ctx: ctx, driver: driver, gateway: gateway, controller: spec.NewControllerClient(conn)}
}

// create returns the manifest of a new volume, after comparing it with the driver's reply.
func (p *provisioner) create(t *testing.T, r *spec.CreateVolumeRequest) persistentVolume {
	t.Helper()
	created, err := p.controller.CreateVolume(p.ctx, r, grpc.WaitForReady(true))
	if err != nil {
		t.Fatal(err)
	}
	p.volumes++
	want := created.Volume
	found, err := p.driver.API.ListFile(p.ctx, client.ListFileRequest{User: driverUser, Dir: p.driver.Dir})
	list := Selection{Owner: driverUser}.Manifests(found.FileInfos)
	i := slices.IndexFunc(list.Items, func(v persistentVolume) bool { return v.Spec.CSI.VolumeHandle == want.VolumeId })
	if err != nil || len(list.Items) != p.volumes || i < 0 {
		t.Fatalf("got %+v, %v; want %d PersistentVolumes, one of them for %s", list, err, p.volumes, want.VolumeId)
	}
	got := list.Items[i].Spec
	if !maps.Equal(got.CSI.Attributes, want.VolumeContext) || got.Capacity["storage"] != quantity(uint64(want.CapacityBytes)) {
		t.Errorf("got %+v, want the attributes and size of %v", got, want)
	}
	return list.Items[i]
}

// A manifest gives a node all that the provisioned PersistentVolume would, even if the controller never saw that.
func TestManifestMatchesDriver(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	got := newProvisioner(t).create(t, &spec.CreateVolumeRequest{
		Name: "pvc-1",
		Parameters: map[string]string{
			"migratable": "true", "encrypted": "true", "mkfsOptions": "-i 8192",
			"csi.storage.k8s.io/pvc/namespace": "shop", "csi.storage.k8s.io/pvc/name": "vm",
		},
		VolumeCapabilities: []*spec.VolumeCapability{{
			AccessType: &spec.VolumeCapability_Block{Block: new(spec.VolumeCapability_BlockVolume)},
			AccessMode: &spec.VolumeCapability_AccessMode{Mode: spec.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER},
		}},
	}).Spec
	secret := reference{"shop", "volume-key"}
	if got.VolumeMode != "Block" || !slices.Equal(got.AccessModes, []string{"ReadWriteMany"}) || got.CSI.StageSecret != secret || got.CSI.PublishSecret != secret {
		t.Errorf("got %+v, want a block volume for ReadWriteMany with both Secrets", got)
	}
}

// A node can mount a read-only clone of a mounted volume only if it may replay the journal.
func TestManifestOfReadOnlyClone(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	request := func(claim string, mode spec.VolumeCapability_AccessMode_Mode) *spec.CreateVolumeRequest {
		return &spec.CreateVolumeRequest{
			Name:       "pvc-" + claim,
			Parameters: map[string]string{"csi.storage.k8s.io/pvc/namespace": "shop", "csi.storage.k8s.io/pvc/name": claim},
			VolumeCapabilities: []*spec.VolumeCapability{{
				AccessType: &spec.VolumeCapability_Mount{Mount: new(spec.VolumeCapability_MountVolume)},
				AccessMode: &spec.VolumeCapability_AccessMode{Mode: mode},
			}},
		}
	}
	p := newProvisioner(t)
	source := p.create(t, request("db", spec.VolumeCapability_AccessMode_SINGLE_NODE_WRITER))
	clone := request("report", spec.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY)
	clone.VolumeContentSource = &spec.VolumeContentSource{Type: &spec.VolumeContentSource_Volume{
		Volume: &spec.VolumeContentSource_VolumeSource{VolumeId: source.Spec.CSI.VolumeHandle},
	}}
	if got := p.create(t, clone).Spec.CSI.Attributes; got[keyReplay] != "true" {
		t.Errorf("got the attributes %v, want %s", got, keyReplay)
	}
}
