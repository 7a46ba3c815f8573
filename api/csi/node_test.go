package csi

import (
	"context"
	"fmt"
	"log/slog"
	"os/exec"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/apitest"
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/keyed"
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
