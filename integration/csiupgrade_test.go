package integration

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/volumeio"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// The provisioner has lost the reply for a claim that clones a volume in use. After an upgrade of the driver,
// its successor must return the same clone. Without -previous, both drivers are this version.
func TestClaimBindsAfterDriverUpgrade(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx, dir, old := testContext(t, 10*time.Minute), t.TempDir(), binary
	if *previous != "" {
		old = filepath.Join(dir, "previous")
		must(BuildCommit(*previous, old))
	}

	c, err := Start(ctx, binary, dir)
	must(err)
	defer c.Kill()
	api := c.Client()
	must(api.CreateFile(ctx, client.CreateFileRequest{User: user, File: "/db", Size: 1}))
	writer, err := volumeio.Open(ctx, api, volumeio.Options{User: user, File: "/db"})
	must(err)
	defer writer.Close()
	_, err = writer.WriteAt([]byte("in use"), 0)
	must(err)

	first, err := provisionClone(ctx, t, c, old)
	must(err)
	_, err = provisionClone(ctx, t, c, old)
	if code := status.Code(err); code != codes.OK && code != codes.AlreadyExists {
		t.Fatalf("the retry of the previous driver: %v", err)
	}
	t.Logf("the retry of the previous driver: %v", err)

	bound, err := provisionClone(ctx, t, c, binary)
	if err != nil || bound != first {
		t.Errorf("the upgraded driver returns %q, %v; want %s", bound, err, first)
	}
	for directory, want := range map[string]int{"/kubernetes": 1, client.RecycleBin: 0} {
		found, err := api.ListFile(ctx, client.ListFileRequest{User: user, Dir: directory})
		if err != nil || len(found.FileInfos) != want {
			t.Errorf("%s has %+v, %v; want %d volumes", directory, found.FileInfos, err, want)
		}
	}
}

// provisionClone starts a driver, asks it for a clone of /db, and stops it. It returns the volume's ID.
func provisionClone(ctx context.Context, t *testing.T, c *Cluster, driver string) (string, error) {
	dir, err := os.MkdirTemp("", "csi-") // the test's name would make the socket's path too long
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir)

	socket := filepath.Join(dir, "csi.sock")
	cmd := exec.Command(driver, "csi", "--listen", socket, "--servers", c.Server(0), "--user", user)
	defer launch.Command(t, cmd, filepath.Join(dir, "log")).Kill()

	conn, err := grpc.NewClient("unix:"+socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return "", err
	}
	defer conn.Close()

	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	reply, err := csi.NewControllerClient(conn).CreateVolume(ctx, &csi.CreateVolumeRequest{
		Name: "claim",
		VolumeCapabilities: []*csi.VolumeCapability{{
			AccessType: &csi.VolumeCapability_Block{Block: new(csi.VolumeCapability_BlockVolume)},
			AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER},
		}},
		VolumeContentSource: &csi.VolumeContentSource{
			Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: "/db"}},
		},
	}, grpc.WaitForReady(true))
	if err != nil {
		t.Log(Tail(filepath.Join(dir, "log")))
	}
	return reply.GetVolume().GetVolumeId(), err
}
