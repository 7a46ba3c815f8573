package csi

import (
	"slices"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// The caller deletes the entries of each page, including the one that its token names, before it asks for the next.
func TestListsSurviveDeletions(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api, _ := apitest.Cluster(t)
	ctx, p := t.Context(), newProvisioner(t, api, "lists")
	check := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	var volumes, snapshots []string
	for _, name := range []string{"e", "d", "c", "b", "a"} {
		check(p.CreateVolume(ctx, &csi.CreateVolumeRequest{Name: name, VolumeCapabilities: []*csi.VolumeCapability{ext4}}))
		check(p.CreateSnapshot(ctx, &csi.CreateSnapshotRequest{Name: name, SourceVolumeId: p.id(name)}))
		volumes, snapshots = append(volumes, p.id(name)), append(snapshots, p.id(name)+"@"+name)
	}

	for token, more := "", true; more; more = token != "" {
		page, err := p.ListSnapshots(ctx, &csi.ListSnapshotsRequest{MaxEntries: 2, StartingToken: token})
		check(page, err)
		for _, e := range page.Entries {
			snapshots = slices.DeleteFunc(snapshots, func(id string) bool { return id == e.Snapshot.SnapshotId })
			check(p.DeleteSnapshot(ctx, &csi.DeleteSnapshotRequest{SnapshotId: e.Snapshot.SnapshotId}))
		}
		token = page.NextToken
	}

	for token, more := "", true; more; more = token != "" {
		page, err := p.ListVolumes(ctx, &csi.ListVolumesRequest{MaxEntries: 2, StartingToken: token})
		check(page, err)
		for _, e := range page.Entries {
			volumes = slices.DeleteFunc(volumes, func(id string) bool { return id == e.Volume.VolumeId })
			check(p.DeleteVolume(ctx, &csi.DeleteVolumeRequest{VolumeId: e.Volume.VolumeId}))
		}
		token = page.NextToken
	}

	if omitted := slices.Concat(snapshots, volumes); len(omitted) > 0 {
		t.Errorf("the lists omit %v", omitted)
	}
}
