package csi

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os/exec"
	"testing"
	"testing/synctest"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/keyed"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/cmd/internal/disk"
)

// brokenResize is a machine whose resize tool always fails.
type brokenResize struct{ *apitest.Machine }

func (brokenResize) Grow(context.Context, string) error {
	return fmt.Errorf("resize2fs: %w", exec.ErrNotFound)
}

// A failed resize does not keep a volume from its pod.
func TestFailedResize(t *testing.T) {
	t.Parallel()
	disks, dir := brokenResize{&apitest.Machine{API: scripted(t, client.FileDone, nil)}}, t.TempDir()
	n := node{driver: &Driver{Disks: disks, Log: slog.New(slog.DiscardHandler)}, changing: new(keyed.Locks[string])}
	if _, err := n.NodeStageVolume(t.Context(), &csi.NodeStageVolumeRequest{VolumeId: "/db", StagingTargetPath: dir, VolumeCapability: ext4}); err != nil {
		t.Errorf("NodeStageVolume: %v", err)
	}
	if _, err := n.NodeExpandVolume(t.Context(), &csi.NodeExpandVolumeRequest{VolumeId: "/db", VolumePath: dir}); codeOf(err) != codes.FailedPrecondition {
		t.Errorf("NodeExpandVolume: got %v (%v), want FailedPrecondition", codeOf(err), err)
	}
}

// slowFormat is a machine whose Attach takes five minutes, and then returns errFormatted.
type slowFormat struct{ *apitest.Machine }

var errFormatted = errors.New("mkfs has finished")

func (slowFormat) Attach(ctx context.Context, _ disk.Wish) (disk.Disk, error) {
	select {
	case <-time.After(5 * time.Minute):
		return disk.Disk{}, errFormatted
	case <-ctx.Done():
		return disk.Disk{}, ctx.Err()
	}
}

// The kubelet's deadline interrupts mkfs only if the driver is stopping.
func TestStageOutlastsCall(t *testing.T) {
	t.Parallel()
	for stop, want := range map[bool]error{false: errFormatted, true: context.Canceled} {
		synctest.Test(t, func(t *testing.T) {
			stopping := make(chan struct{})
			if stop {
				close(stopping)
			}
			n := node{driver: &Driver{Disks: slowFormat{&apitest.Machine{}}}, changing: new(keyed.Locks[string]), stopping: stopping}
			call, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			_, err := n.NodeStageVolume(call, &csi.NodeStageVolumeRequest{VolumeId: "/db", StagingTargetPath: t.TempDir(), VolumeCapability: ext4})
			if !errors.Is(err, want) {
				t.Errorf("stopping %v: got %v, want %v", stop, err, want)
			}
		})
	}
}
