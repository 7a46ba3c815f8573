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

	"github.com/localsnap/localsnap/api/apitest"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/csi"
)

// A manifest gives a node all that the provisioned PersistentVolume would, even if the controller never saw that.
func TestManifestMatchesDriver(t *testing.T) {
	t.Parallel()
	const user = "kubernetes"
	api, _ := apitest.Cluster(t)
	driver := &csi.Driver{API: api, User: user, Dir: "/kubernetes", Log: slog.New(slog.DiscardHandler)}
	socket := filepath.Join(t.TempDir(), "csi.sock")
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	var serving sync.WaitGroup
	defer serving.Wait()
	defer stop()
	serving.Go(func() {
		if err := driver.Serve(ctx, socket, ""); err != nil {
			t.Error(err)
		}
	})
	conn, err := grpc.NewClient("unix://"+socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	created, err := spec.NewControllerClient(conn).CreateVolume(ctx, &spec.CreateVolumeRequest{
		Name: "pvc-1",
		Parameters: map[string]string{
			"migratable": "true", "encrypted": "true", "mkfsOptions": "-i 8192",
			"csi.storage.k8s.io/pvc/namespace": "shop", "csi.storage.k8s.io/pvc/name": "vm",
		},
		VolumeCapabilities: []*spec.VolumeCapability{{
			AccessType: &spec.VolumeCapability_Block{Block: new(spec.VolumeCapability_BlockVolume)},
			AccessMode: &spec.VolumeCapability_AccessMode{Mode: spec.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER},
		}},
	}, grpc.WaitForReady(true))
	if err != nil {
		t.Fatal(err)
	}
	found, err := api.ListFile(ctx, client.ListFileRequest{User: user, Dir: driver.Dir})
	list := Selection{Owner: user}.Manifests(found.FileInfos)
	if err != nil || len(list.Items) != 1 {
		t.Fatalf("got %+v, %v; want one PersistentVolume", list, err)
	}
	got, want := list.Items[0].Spec, created.Volume
	if got.CSI.VolumeHandle != want.VolumeId || !maps.Equal(got.CSI.Attributes, want.VolumeContext) || got.Capacity["storage"] != quantity(uint64(want.CapacityBytes)) {
		t.Errorf("got %+v, want the handle, attributes and size of %v", got, want)
	}
	secret := reference{"shop", "volume-key"}
	if got.VolumeMode != "Block" || !slices.Equal(got.AccessModes, []string{"ReadWriteMany"}) || got.CSI.StageSecret != secret || got.CSI.PublishSecret != secret {
		t.Errorf("got %+v, want a block volume for ReadWriteMany with both Secrets", got)
	}
}
