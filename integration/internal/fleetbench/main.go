// Fleetbench measures what a fleet of clones costs in Kubernetes. It creates claims from one source through the CSI
// driver's gRPC interface, and then replaces a drive. It prints the CPU time of both steps, for one claim and for many.
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/signal"
	"slices"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/internal/sleep"
)

var (
	binary  = flag.String("binary", "bin/localsnap", "the program for the cluster and the driver")
	claims  = flag.Int("claims", 1000, "the size of the fleet")
	size    = flag.Int64("mib", 1024, "the data of the source, in MiB")
	lazy    = flag.Bool("lazy", true, "use a lazy class")
	ofClaim = flag.Bool("of-claim", false, "clone the source claim, instead of its snapshot")
	timeout = flag.Duration("timeout", time.Hour, "the time limit of the whole run")
)

const (
	mib = 1 << 20
	// pollPause is long, because each poll adds to the measured time.
	pollPause = 500 * time.Millisecond
)

func main() {
	flag.Parse()
	if *claims < 1 || *size < 1 {
		log.Fatal("-claims and -mib must be at least 1")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, *timeout)
	defer cancel()

	fmt.Printf("%6s %20s %20s %20s\n", "claims", "creation: cluster", "creation: driver", "drive replacement")
	for _, count := range slices.Compact([]int{1, *claims}) {
		if err := measure(ctx, count); err != nil {
			log.Fatal(err)
		}
	}
}

// measure prints the row for one size of the fleet, for which it starts a new cluster.
func measure(ctx context.Context, count int) error {
	c, err := startCluster(ctx)
	if err != nil {
		return err
	}
	defer c.close()
	source, err := c.createSource(ctx)
	if err != nil {
		return fmt.Errorf("create the source: %w", err)
	}

	var last string
	creation, err := c.cost(ctx, func() (err error) {
		last, err = c.createFleet(ctx, source, count)
		return err
	})
	if err != nil {
		return fmt.Errorf("create the fleet: %w", err)
	}

	replacement, err := c.cost(ctx, func() error { return c.replaceDrive(ctx) })
	if err != nil {
		return fmt.Errorf("replace a drive: %w", err)
	}

	fmt.Printf("%6d %18.2f s %18.2f s %18.2f s\n", count, creation.cluster.Seconds(), creation.driver.Seconds(), replacement.cluster.Seconds())
	return c.verify(ctx, last)
}

// createClaim returns the ID of a new volume. Source may be nil.
func (c *cluster) createClaim(ctx context.Context, name string, source *csi.VolumeContentSource) (string, error) {
	parameters := map[string]string{"csi.storage.k8s.io/pvc/namespace": "fleet", "csi.storage.k8s.io/pvc/name": name}
	if *lazy {
		parameters["lazy"] = "true"
	}

	reply, err := c.controller.CreateVolume(ctx, &csi.CreateVolumeRequest{
		Name: name, Parameters: parameters, VolumeContentSource: source, CapacityRange: &csi.CapacityRange{RequiredBytes: *size * mib},
		VolumeCapabilities: []*csi.VolumeCapability{{
			AccessType: &csi.VolumeCapability_Block{Block: new(csi.VolumeCapability_BlockVolume)},
			AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER},
		}},
	}, grpc.WaitForReady(true))
	return reply.GetVolume().GetVolumeId(), err
}

func (c *cluster) createSource(ctx context.Context) (*csi.VolumeContentSource, error) {
	id, err := c.createClaim(ctx, "golden", nil)
	if err != nil {
		return nil, err
	}

	if err := c.eachMiB(ctx, id, func(v *nbd.Remote, data []byte, offset int64) error { return v.WriteAt(ctx, data, offset) }); err != nil {
		return nil, err
	}

	if *ofClaim {
		return &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: id}}}, nil
	}
	reply, err := c.controller.CreateSnapshot(ctx, &csi.CreateSnapshotRequest{SourceVolumeId: id, Name: "v1"})
	snapshot := &csi.VolumeContentSource_SnapshotSource{SnapshotId: reply.GetSnapshot().GetSnapshotId()}
	return &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Snapshot{Snapshot: snapshot}}, err
}

// createFleet creates the claims one after the other, and waits for their flattens. It returns the last volume.
func (c *cluster) createFleet(ctx context.Context, source *csi.VolumeContentSource, count int) (last string, err error) {
	for i := range count {
		if last, err = c.createClaim(ctx, fmt.Sprint("vm", i), source); err != nil {
			return "", err
		}
	}

	return last, sleep.Until(ctx, pollPause, func() (bool, error) {
		flattening := client.CloneTaskListRequest{Status: new(client.TaskCloning), Page: client.Page{Limit: 1}}
		found, err := c.api.GetCloneTaskList(ctx, flattening)
		return len(found.TaskInfos) == 0, err
	})
}

// verify compares a clone with the source's data.
func (c *cluster) verify(ctx context.Context, file string) error {
	return c.eachMiB(ctx, file, func(v *nbd.Remote, want []byte, offset int64) error {
		got, err := v.Read(ctx, offset, mib)
		if err == nil && !bytes.Equal(got, want) {
			err = fmt.Errorf("%s differs from its source in the MiB at byte %d", file, offset)
		}
		return err
	})
}

// eachMiB opens a volume, and calls do with each MiB of the source's data.
func (c *cluster) eachMiB(ctx context.Context, file string, do func(v *nbd.Remote, data []byte, offset int64) error) error {
	v, err := nbd.Client{Address: fmt.Sprint("127.0.0.1:", c.nbdPort())}.Open(ctx, file)
	if err != nil {
		return err
	}

	random, data := rand.NewChaCha8([32]byte{}), make([]byte, mib)
	for offset := int64(0); offset < *size*mib && err == nil; offset += mib {
		random.Read(data) // it never fails
		err = do(v, data, offset)
	}
	return errors.Join(err, v.Close(true))
}
