package claims

import (
	"errors"
	"log/slog"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	spec "github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/cmd/internal/backup"
	"github.com/localsnap/localsnap/cmd/internal/backup/place/placetest"
	"github.com/localsnap/localsnap/cmd/internal/backup/transfer"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A site is a cluster with its driver.
type site struct {
	*provisioner
	*transfer.Cluster
	t *testing.T
}

func newSite(t *testing.T) site {
	p := newProvisioner(t)
	return site{p, &transfer.Cluster{
		API: p.driver.API, User: "root", Gateway: nbd.Client{Address: p.gateway}, Patience: time.Minute, Log: slog.New(slog.DiscardHandler),
		Frozen: p.driver.Disks.Frozen,
	}, t}
}

func (s site) must(_ any, err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func volumeID(name string) string { return "/kubernetes/" + name }

// claim creates a volume with a lazy class. Source is empty, VOLUME or VOLUME@SNAPSHOT.
func (s site) claim(claim, volume, source string) {
	s.t.Helper()
	r := &spec.CreateVolumeRequest{
		Name:       volume,
		Parameters: map[string]string{"lazy": "true", "csi.storage.k8s.io/pvc/namespace": "shop", "csi.storage.k8s.io/pvc/name": claim},
		VolumeCapabilities: []*spec.VolumeCapability{{
			AccessType: &spec.VolumeCapability_Block{Block: new(spec.VolumeCapability_BlockVolume)},
			AccessMode: &spec.VolumeCapability_AccessMode{Mode: spec.VolumeCapability_AccessMode_SINGLE_NODE_WRITER},
		}},
	}
	if strings.Contains(source, "@") {
		r.VolumeContentSource = &spec.VolumeContentSource{Type: &spec.VolumeContentSource_Snapshot{Snapshot: &spec.VolumeContentSource_SnapshotSource{SnapshotId: volumeID(source)}}}
	} else if source != "" {
		r.VolumeContentSource = &spec.VolumeContentSource{Type: &spec.VolumeContentSource_Volume{Volume: &spec.VolumeContentSource_VolumeSource{VolumeId: volumeID(source)}}}
	}
	s.must(s.controller.CreateVolume(s.ctx, r, grpc.WaitForReady(true)))
}

func (s site) write(volume, text string) {
	apitest.Write(s.t, s.API, driverUser, volumeID(volume), text)
}

// delete deletes volumes and snapshots through the driver.
func (s site) delete(names ...string) {
	s.t.Helper()
	for _, name := range names {
		if strings.Contains(name, "@") {
			s.must(s.controller.DeleteSnapshot(s.ctx, &spec.DeleteSnapshotRequest{SnapshotId: volumeID(name)}))
		} else {
			s.must(s.controller.DeleteVolume(s.ctx, &spec.DeleteVolumeRequest{VolumeId: volumeID(name)}))
		}
	}
}

func (s site) files(dir string) []client.FileInfo {
	s.t.Helper()
	found, err := s.API.ListFile(s.ctx, client.ListFileRequest{User: driverUser, Dir: dir, Page: client.Page{Limit: 100}})
	s.must(nil, err)
	return found.FileInfos
}

// The volumes of TestDeletedSourcesAfterRecovery that remain, with their texts, and the sources that are deleted.
var (
	survivors = map[string]string{"vm1": "golden", "vm2": "vm2 wrote", "new-db": "monday", "leaf": "middle", "job": "template"}
	sources   = []string{"golden@v1", "golden", "old-db@monday", "old-db", "middle", "trunk", "template"}
)

// createFamilies creates a fleet from one snapshot, a claim that was rolled back, a chain of clones of claims, and
// a clone whose snapshot outlives its claim.
func (s site) createFamilies() {
	snapshot := func(volume, name string) {
		s.must(s.controller.CreateSnapshot(s.ctx, &spec.CreateSnapshotRequest{SourceVolumeId: volumeID(volume), Name: name}))
	}

	s.claim("golden", "golden", "")
	s.write("golden", "golden")
	snapshot("golden", "v1")
	s.claim("vm1", "vm1", "golden@v1")
	s.claim("vm2", "vm2", "golden@v1")
	s.write("vm2", "vm2 wrote")

	s.claim("db", "old-db", "")
	s.write("old-db", "monday")
	snapshot("old-db", "monday")
	s.write("old-db", "tuesday")
	s.claim("db", "new-db", "old-db@monday")

	s.claim("trunk", "trunk", "")
	s.write("trunk", "trunk")
	s.claim("middle", "middle", "trunk")
	s.write("middle", "middle")
	s.claim("leaf", "leaf", "middle")

	s.claim("template", "template", "")
	s.write("template", "template")
	snapshot("template", "kept")
	s.claim("job", "job", "template@kept")
}

// checkRecovered checks that only the survivors get claims, and that the sources go with them.
func (s site) checkRecovered() {
	t := s.t
	list := Selection{Owner: driverUser}.Manifests(s.files(s.driver.Dir))
	var claimed []string
	for _, v := range list.Items {
		claimed = append(claimed, path.Base(v.Spec.CSI.VolumeHandle))
	}
	slices.Sort(claimed)
	if want := slices.Sorted(maps.Keys(survivors)); list.Ambiguous || !slices.Equal(claimed, want) {
		t.Fatalf("%q get claims, want %q; the notes are %q", claimed, want, list.Notes)
	}

	volumes, err := s.controller.ListVolumes(s.ctx, new(spec.ListVolumesRequest), grpc.WaitForReady(true))
	snapshots, failed := s.controller.ListSnapshots(s.ctx, new(spec.ListSnapshotsRequest))
	if err := errors.Join(err, failed); err != nil || len(volumes.Entries) != len(survivors) || len(snapshots.Entries) != 1 {
		t.Errorf("the driver lists %v and %v, %v; want only the volumes of the claims, and template@kept", volumes, snapshots, err)
	}
	s.delete("template@kept")
	if !slices.ContainsFunc(s.files(s.driver.Dir), func(f client.FileInfo) bool { return f.File == volumeID("vm1") && f.Status == client.Unflattened }) {
		t.Error("the fleet no longer shares the blocks of its source")
	}

	for name, want := range survivors {
		if got := apitest.Read(t, s.API, driverUser, volumeID(name), len(want)); got != want {
			t.Errorf("%s begins with %q, want %q", name, got, want)
		}
		s.delete(name)
	}
	polltest.Await(t, "the deletion of the sources", func() bool {
		for _, f := range s.files(client.RecycleBin) { // as at the end of the recycle time
			s.must(nil, s.API.DeleteFile(s.ctx, client.DeleteFileRequest{User: driverUser, File: f.File}))
		}
		return len(s.files(s.driver.Dir))+len(s.files(client.RecycleBin)) == 0
	})
}

func TestDeletedSourcesAfterRecovery(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for _, way := range []string{"restore", "failover", "failover after the first update"} {
		t.Run(way, func(t *testing.T) {
			t.Parallel()
			lost, next, at := newSite(t), newSite(t), new(placetest.Memory)
			lost.must(nil, backup.Init(t.Context(), at, nil))
			repository, err := backup.Open(t.Context(), at, nil, time.Minute, lost.Log)
			lost.must(nil, err)
			copyAll := func() {
				lost.must(lost.BackupAll(t.Context(), "/", repository, new(backup.Work)))
				next.must(next.RestoreAll(t.Context(), repository, transfer.RestoreAllOptions{Follow: way != "restore"}, new(backup.Work)))
			}

			lost.createFamilies()
			if way == "failover" { // the standby site knows the sources as live volumes
				copyAll()
			}
			lost.delete(sources...)
			copyAll()

			if way != "restore" {
				next.must(next.Failover(t.Context(), "/"))
			}
			next.checkRecovered()
		})
	}
}
