package csi

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// must ends the test if a step has failed.
func (p provisioner) must(errs ...error) {
	p.Helper()
	if err := errors.Join(errs...); err != nil {
		p.Fatal(err)
	}
}

func (p provisioner) info(name string) client.FileInfo {
	p.Helper()
	found, err := p.file(p.Context(), p.id(name))
	p.must(err)
	return found
}

// files returns the user's volumes in a directory.
func (p provisioner) files(dir string) []client.FileInfo {
	p.Helper()
	found, err := p.api.ListFile(p.Context(), client.ListFileRequest{User: p.user, Dir: dir, Page: client.Page{Limit: maxEntries}})
	p.must(err)
	return found.FileInfos
}

// emptyRecycleBin does for the user's deleted volumes what the end of their recycle time would.
func (p provisioner) emptyRecycleBin() {
	p.Helper()
	for _, f := range p.files(client.RecycleBin) {
		p.must(p.api.DeleteFile(p.Context(), client.DeleteFileRequest{User: p.user, File: f.File}))
	}
}

// wantListed checks the names of the volumes and snapshots that the driver lists.
func (p provisioner) wantListed(want ...string) {
	p.Helper()
	volumes, err := p.ListVolumes(p.Context(), new(csi.ListVolumesRequest))
	p.must(err)
	snapshots, err := p.ListSnapshots(p.Context(), new(csi.ListSnapshotsRequest))
	p.must(err)

	var got []string
	for _, e := range volumes.Entries {
		got = append(got, strings.TrimPrefix(e.Volume.VolumeId, p.id("")))
	}
	for _, e := range snapshots.Entries {
		got = append(got, strings.TrimPrefix(e.Snapshot.SnapshotId, p.id("")))
	}

	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) {
		p.Fatalf("the driver lists %q, want %q", got, want)
	}
}

func (p provisioner) write(name, text string) {
	p.Helper()
	apitest.Write(p.T, p.api, p.user, p.id(name), text)
}

func (p provisioner) wantText(name, want string) {
	p.Helper()
	if got := apitest.Read(p.T, p.api, p.user, p.id(name), len(want)); got != want {
		p.Errorf("%s begins with %q, want %q", name, got, want)
	}
}

// wantRefusal checks the code of an error, and a part of its text.
func (p provisioner) wantRefusal(code codes.Code, text string, err error) {
	p.Helper()
	p.want(code, err)
	if !strings.Contains(fmt.Sprint(err), text) {
		p.Errorf("the error %q lacks %q", err, text)
	}
}

// lazyCases begin with the volume db, which has the text "first", and its snapshot s. Their class is lazy.
var lazyCases = map[string]func(provisioner){
	"sources-go-first": func(p provisioner) {
		p.must(p.takeGroup("g", "db"), p.create("of-snapshot", 2, "db@s"), p.create("of-volume", 1, "db"), p.create("of-group", 1, "db@csi-group-g"))
		p.write("db", "later")
		p.must(p.delete("db@s"), p.delete("db"), p.deleteGroup("g", "db"))

		p.wantListed("of-snapshot", "of-volume", "of-group")
		for name, source := range map[string]string{"of-snapshot": "db@s", "of-volume": "db", "of-group": "db@csi-group-g"} {
			p.must(p.create(name, 1, source), p.expand(name, 3))
			p.want(codes.NotFound, p.create("new", 1, source))
			p.wantText(name, "first")
			if status := p.info(name).Status; status != client.Unflattened {
				p.Errorf("%s has the status %d, want an unflattened clone", name, status)
			}
		}
	},
	"deleted-clone-stays-restorable": func(p provisioner) {
		p.must(p.create("clone", 1, "db@s"), p.delete("clone"), p.delete("db@s"))

		deleted := p.files(client.RecycleBin)
		if len(deleted) != 1 {
			p.Fatalf("the recycle bin has %+v, want the clone", deleted)
		}
		p.must(p.api.RestoreFile(p.Context(), client.RestoreFileRequest{User: p.user, File: deleted[0].File}))
		p.wantText("clone", "first")
	},
	"holds-refuse": func(p provisioner) {
		const backup = "backup to repository"
		p.must(p.create("clone", 1, "db@s"),
			p.api.ShareSnapshot(p.Context(), client.ShareSnapshotRequest{User: p.user, File: p.id("db"), Name: "s", All: true}),
			p.api.HoldSnapshot(p.Context(), client.HoldSnapshotRequest{User: p.user, File: p.id("db"), Name: "s", Owner: backup, Seconds: 3600}))
		p.wantRefusal(codes.FailedPrecondition, backup, p.delete("db@s"))
		p.wantListed("db", "db@s", "clone")

		p.must(p.api.ReleaseSnapshot(p.Context(), client.ReleaseSnapshotRequest{User: p.user, File: p.id("db"), Name: "s", Owner: backup}), p.delete("db@s"))
		p.wantListed("db", "clone")
	},
	"repeat-keeps-the-clone": func(p provisioner) {
		for name, source := range map[string]string{"of-snapshot": "db@s", "of-volume": "db"} {
			p.must(p.create(name, 1, source))
			p.write(name, "bound")
			p.wantRefusal(codes.OutOfRange, "an earlier call has created", p.create(name, 1<<20, source))
		}

		p.must(p.api.SetQuota(p.Context(), client.SetQuotaRequest{For: p.user, Size: 5}))
		for name, source := range map[string]string{"of-snapshot": "db@s", "of-volume": "db"} {
			p.want(codes.ResourceExhausted, p.create(name, 5, source))
			p.want(codes.InvalidArgument, p.with("encrypted", "true").create(name, 1, source))
			p.want(codes.OK, p.create(name, 2, source))
			p.wantText(name, "bound")
		}
	},
	"repeat-ignores-growth-of-the-source": func(p provisioner) {
		source := &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: p.id("db")}}}
		create := func() error {
			_, err := p.CreateVolume(p.Context(), &csi.CreateVolumeRequest{
				Name: "clone", Parameters: p.class, VolumeContentSource: source, VolumeCapabilities: []*csi.VolumeCapability{ext4},
				CapacityRange: &csi.CapacityRange{RequiredBytes: gib, LimitBytes: gib},
			})
			return err
		}
		p.must(create(), p.expand("db", 2), create(), p.expand("clone", 2))
		p.want(codes.AlreadyExists, create())
	},
	"depth": func(p provisioner) {
		last := "db"
		for i := range chunk.MaxDepth - 1 {
			next := fmt.Sprint("clone", i)
			p.must(p.create(next, 1, last))
			last = next
		}
		advice := "localsnap clone flatten " + p.id(last)
		p.wantRefusal(codes.ResourceExhausted, advice, p.create("deep", 1, last))

		// The advice also holds once the claim is deleted.
		p.must(p.takeSnapshot(last, "end"), p.delete(last))
		p.wantRefusal(codes.ResourceExhausted, advice, p.create("deep", 1, last+"@end"))
		p.must(p.api.Flatten(p.Context(), client.FlattenRequest{User: "root", File: p.id(last)}))
		p.waitFlattened(last)
		p.must(p.create("deep", 1, last+"@end"))
		p.wantText("deep", "first")
	},
	"snapshot-limit": func(p provisioner) {
		if tier.Short() {
			p.Skip("creates 1,023 clones")
		}
		for i := range 1023 {
			_, err := p.api.Clone(p.Context(), client.CloneRequest{User: p.user, Source: p.id("db"), Lazy: true, Destination: p.id(fmt.Sprint("clone", i))})
			p.must(err)
		}
		for _, err := range []error{p.create("more", 1, "db"), p.takeSnapshot("db", "more"), p.takeGroup("more", "db")} {
			p.wantRefusal(codes.ResourceExhausted, "localsnap clone flatten", err)
		}

		p.must(p.create("of-snapshot", 1, "db@s"), p.api.Flatten(p.Context(), client.FlattenRequest{User: "root", File: p.id("clone0")}))
		p.waitFlattened("clone0")
		p.must(p.create("more", 1, "db"))
	},
}

func TestLazyClones(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api, _ := apitest.Cluster(t)
	for user, test := range lazyCases {
		t.Run(user, func(t *testing.T) {
			p := newProvisioner(t, api, user).lazy()
			p.must(p.create("db", 1, ""))
			p.write("db", "first")
			p.must(p.takeSnapshot("db", "s"))
			test(p)
		})
	}
}
