package csi

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cluster/keyed"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

var ext4 = &csi.VolumeCapability{
	AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{FsType: "ext4"}},
	AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER},
}

// provisioner calls a controller as one user, whose directory is /USER.
type provisioner struct {
	*testing.T
	controller
	api   *client.Client
	user  string
	class map[string]string // the parameters of new volumes
	ctx   context.Context
}

// Context returns the context of the provisioner's calls.
func (p provisioner) Context() context.Context { return p.ctx }

// with returns a provisioner whose class has one more parameter.
func (p provisioner) with(key, value string) provisioner {
	class := map[string]string{key: value}
	maps.Copy(class, p.class)
	p.class = class
	return p
}

func (p provisioner) lazy() provisioner { return p.with("lazy", "true") }

func newProvisioner(t *testing.T, api *client.Client, user string) provisioner {
	d := &Driver{API: api, User: user, Dir: "/" + user, Disks: &apitest.Machine{API: api, User: user}, Log: slog.New(slog.DiscardHandler)}
	return provisioner{T: t, controller: controller{driver: d, creating: new(keyed.Locks[string])}, api: api, user: user, ctx: t.Context()}
}

func (p provisioner) id(name string) string { return "/" + p.user + "/" + name }

// create creates a volume of size GiB. Source is empty, VOLUME or VOLUME@SNAPSHOT.
func (p provisioner) create(name string, size int64, source string) error {
	return p.createWith(name, size, source, nil)
}

// createWith also takes the parameters of a VolumeAttributesClass.
func (p provisioner) createWith(name string, size int64, source string, attributes map[string]string) error {
	r := &csi.CreateVolumeRequest{Name: name, CapacityRange: &csi.CapacityRange{RequiredBytes: size * gib}, VolumeCapabilities: []*csi.VolumeCapability{ext4}}
	r.Parameters, r.MutableParameters = p.class, attributes
	if strings.Contains(source, "@") {
		r.VolumeContentSource = &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Snapshot{Snapshot: &csi.VolumeContentSource_SnapshotSource{SnapshotId: p.id(source)}}}
	} else if source != "" {
		r.VolumeContentSource = &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: p.id(source)}}}
	}
	reply, err := p.CreateVolume(p.Context(), r)
	if err == nil && reply.Volume.CapacityBytes < size*gib {
		p.Errorf("%s has %d bytes, want at least %d GiB", name, reply.Volume.CapacityBytes, size)
	}
	return err
}

func (p provisioner) expand(name string, size int64) error {
	_, err := p.ControllerExpandVolume(p.Context(), &csi.ControllerExpandVolumeRequest{VolumeId: p.id(name), CapacityRange: &csi.CapacityRange{RequiredBytes: size * gib}})
	return err
}

func (p provisioner) takeSnapshot(volume, name string) error {
	_, err := p.CreateSnapshot(p.Context(), &csi.CreateSnapshotRequest{SourceVolumeId: p.id(volume), Name: name})
	return err
}

// takeGroup snapshots some volumes at once. Each snapshot is named groupPrefix+name.
func (p provisioner) takeGroup(name string, volumes ...string) error {
	r := &csi.CreateVolumeGroupSnapshotRequest{Name: name}
	for _, volume := range volumes {
		r.SourceVolumeIds = append(r.SourceVolumeIds, p.id(volume))
	}
	_, err := groups{controller: p.controller}.CreateVolumeGroupSnapshot(p.Context(), r)
	return err
}

func (p provisioner) deleteGroup(name string, volumes ...string) error {
	r := &csi.DeleteVolumeGroupSnapshotRequest{GroupSnapshotId: groupPrefix + name}
	for _, volume := range volumes {
		r.SnapshotIds = append(r.SnapshotIds, p.id(volume+"@"+r.GroupSnapshotId))
	}
	_, err := groups{controller: p.controller}.DeleteVolumeGroupSnapshot(p.Context(), r)
	return err
}

// delete deletes a volume or a snapshot.
func (p provisioner) delete(name string) (err error) {
	if strings.Contains(name, "@") {
		_, err = p.DeleteSnapshot(p.Context(), &csi.DeleteSnapshotRequest{SnapshotId: p.id(name)})
	} else {
		_, err = p.DeleteVolume(p.Context(), &csi.DeleteVolumeRequest{VolumeId: p.id(name)})
	}
	return err
}

func (p provisioner) want(code codes.Code, err error) {
	p.Helper()
	got := codes.OK
	if err != nil {
		got = codeOf(err)
	}
	if got != code {
		p.Errorf("got %v (%v), want %v", got, err, code)
	}
}

func (p provisioner) waitFlattened(name string) {
	p.Helper()
	p.waitFor(name, func(found client.FileInfo, err error) bool { return err == nil && found.Status == client.FileDone })
}

// waitFor looks up a volume until done accepts the result.
func (p provisioner) waitFor(name string, done func(client.FileInfo, error) bool) {
	p.Helper()
	polltest.Await(p, name, func() bool { return done(p.file(p.Context(), p.id(name))) })
}

func TestCreateVolume(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api, _ := apitest.Cluster(t)
	const tooLarge = 1 << 20 // GiB
	for user, test := range map[string]func(provisioner){
		"rejected-clone-leaves-nothing": func(p provisioner) {
			p.want(codes.OK, api.SetQuota(p.Context(), client.SetQuotaRequest{For: p.user, Size: 5}))
			for _, source := range []string{"db@s", "db"} {
				p.want(codes.ResourceExhausted, p.create("clone", 5, source))
				p.want(codes.OutOfRange, p.create("clone", tooLarge, source))
			}
			_, err := p.volume(p.Context(), p.id("clone"))
			p.want(codes.NotFound, err)
			p.want(codes.OK, p.delete("db@s"))
			p.want(codes.OK, p.delete("db"))
		},
		"quota": func(p provisioner) {
			p.want(codes.OK, p.expand("db", 2))
			p.want(codes.OK, api.SetQuota(p.Context(), client.SetQuotaRequest{For: p.user, Size: 1}))
			p.want(codes.ResourceExhausted, p.create("new", 1, ""))
			p.want(codes.ResourceExhausted, p.create("new", 1, "db@s"))
			p.want(codes.ResourceExhausted, p.expand("db", 3))
			p.want(codes.ResourceExhausted, p.takeSnapshot("db", "over-quota"))
		},
		"invalid": func(p provisioner) {
			p.want(codes.OutOfRange, p.create("new", tooLarge, ""))
			p.want(codes.OutOfRange, p.expand("db", tooLarge))
			for _, name := range []string{"a@b", "..", strings.Repeat("n", 5000)} {
				p.want(codes.InvalidArgument, p.create(name, 1, ""))
			}
		},
		"source-deleted": func(p provisioner) {
			p.want(codes.OK, p.create("of-snapshot", 2, "db@s"))
			p.want(codes.OK, p.create("of-volume", 2, "db"))
			p.waitFlattened("of-snapshot")
			p.waitFlattened("of-volume")
			p.want(codes.NotFound, p.create("of-snapshot", 2, "db@other"))
			p.want(codes.OK, p.delete("db@s"))
			p.want(codes.OK, p.delete("db"))
			p.want(codes.OK, p.create("of-snapshot", 2, "db@s"))
			p.want(codes.OK, p.create("of-volume", 2, "db"))
			p.want(codes.NotFound, p.create("of-volume", 2, "other"))
			p.want(codes.NotFound, p.create("new", 2, "db@s"))
		},
		"deleted-with-snapshots": func(p provisioner) {
			p.want(codes.OK, p.delete("db"))
			p.want(codes.OK, p.delete("db"))
			if listed, err := p.ListVolumes(p.Context(), new(csi.ListVolumesRequest)); err != nil || len(listed.Entries) > 0 {
				p.Errorf("ListVolumes = %v, %v; want no volumes", listed, err)
			}
			p.want(codes.NotFound, p.expand("db", 2))
			p.want(codes.NotFound, p.takeSnapshot("db", "later"))
			p.want(codes.AlreadyExists, p.create("db", 1, ""))
			p.want(codes.OK, p.create("restored", 1, "db@s"))
			p.waitFlattened("restored")
			p.want(codes.OK, p.delete("db@s"))
			p.waitFor("db", func(_ client.FileInfo, err error) bool { return client.Refused(err, client.NotExist) })
		},
		"group": func(p provisioner) {
			g := groups{controller: p.controller}
			create := func(volumes ...string) (*csi.CreateVolumeGroupSnapshotResponse, error) {
				return g.CreateVolumeGroupSnapshot(p.Context(), &csi.CreateVolumeGroupSnapshotRequest{Name: "g", SourceVolumeIds: volumes})
			}
			p.want(codes.OK, errors.Join(p.create("log", 1, ""), p.create("other", 1, "")))
			first, err := create(p.id("db"), p.id("log"))
			p.want(codes.OK, err)
			again, err := create(p.id("db"), p.id("log"))
			p.want(codes.OK, err)
			_, err = create(p.id("other"))
			p.want(codes.AlreadyExists, err)

			const id = "csi-group-g"
			members := []string{p.id("db@" + id), p.id("log@" + id)}
			get := &csi.GetVolumeGroupSnapshotRequest{GroupSnapshotId: id, SnapshotIds: members}
			found, err := g.GetVolumeGroupSnapshot(p.Context(), get)
			if group := first.GetGroupSnapshot(); !group.GetReadyToUse() || !proto.Equal(first, again) || !proto.Equal(group, found.GetGroupSnapshot()) {
				p.Errorf("created %v, then %v, and found %v, %v; want one group that is ready", first, again, found, err)
			}
			p.want(codes.InvalidArgument, p.delete("db@"+id))
			p.want(codes.OK, p.create("restored", 1, "log@"+id))
			p.waitFlattened("restored")

			remove := func(snapshots ...string) error {
				_, err := g.DeleteVolumeGroupSnapshot(p.Context(), &csi.DeleteVolumeGroupSnapshotRequest{GroupSnapshotId: id, SnapshotIds: snapshots})
				return err
			}
			p.want(codes.InvalidArgument, remove(p.id("db@s")))
			p.want(codes.OK, errors.Join(remove(members[0]), remove(members...)))
			_, err = g.GetVolumeGroupSnapshot(p.Context(), get)
			p.want(codes.NotFound, err)
		},
		"existing": func(p provisioner) {
			p.want(codes.OK, p.create("clone", 1, "db@s"))
			p.want(codes.AlreadyExists, p.create("clone", 2, "db@s"))
			p.want(codes.AlreadyExists, p.create("clone", 1, "db"))
			p.want(codes.OK, p.expand("db", 2))
			p.want(codes.OK, p.create("db", 1, ""))
		},
		"interrupted": func(p provisioner) {
			_, err := api.Clone(p.Context(), client.CloneRequest{User: p.user, File: p.id("db"), Name: "s", Destination: p.id("clone")})
			p.want(codes.OK, err)
			p.want(codes.AlreadyExists, p.create("clone", 2, "db")) // and does not delete it
			_, err = p.volume(p.Context(), p.id("clone"))
			p.want(codes.OK, err)
			p.want(codes.OK, p.create("clone", 2, "db@s"))
			p.waitFlattened("clone")
		},
	} {
		t.Run(user, func(t *testing.T) {
			t.Parallel()
			p := newProvisioner(t, api, user)
			p.want(codes.OK, p.create("db", 1, ""))
			p.want(codes.OK, p.takeSnapshot("db", "s"))
			test(p)
		})
	}
}

// scripted returns a client of a fake cluster in which every path is a volume
// of 1 GiB with the given status, and the actions in failures fail.
func scripted(t *testing.T, status client.FileStatus, failures map[string]client.Code) *client.Client {
	cluster := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		code := failures[r.FormValue("Action")]
		json.NewEncoder(w).Encode(client.FilesReply{
			Reply:     client.Reply{Code: code, Message: code.Message()},
			FileInfos: []client.FileInfo{{File: r.FormValue("File"), FileLength: gib, Status: status}},
		})
	}))
	t.Cleanup(cluster.Close)
	return client.New(cluster.Listener.Addr().String())
}

func TestRetryableErrors(t *testing.T) {
	t.Parallel()
	p := newProvisioner(t, scripted(t, client.Flattening, map[string]client.Code{"Extend": client.InvalidStatus}), "k8s")
	p.want(codes.Aborted, p.expand("db", 2))

	// The provisioner must retry as long as an incomplete clone may exist.
	for _, failures := range []map[string]client.Code{
		{"Extend": client.Internal},
		{"Flatten": client.Internal},
		{"ListFile": client.Internal},
	} {
		p = newProvisioner(t, scripted(t, client.Unflattened, failures), "k8s")
		p.want(codes.Unavailable, p.create("clone", 2, "db"))
	}
	p = newProvisioner(t, scripted(t, client.FileDone, map[string]client.Code{"CreateFile": client.Internal}), "k8s")
	p.want(codes.Unavailable, p.create("new", 1, ""))
}

func TestRefusalsComeBeforeCreation(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api, _ := apitest.Cluster(t)
	p := newProvisioner(t, api, "k8s")
	p.want(codes.OK, p.create("db", 1, ""))
	p.want(codes.OK, p.takeSnapshot("db", "s"))
	p.want(codes.OK, api.SetQuota(t.Context(), client.SetQuotaRequest{For: p.user, Size: 5}))
	p.want(codes.OK, api.LimitFile(t.Context(), client.LimitFileRequest{User: p.user, File: p.id("db"), Limit: client.Limit{IOPS: 500, Bandwidth: 4 << 20}}))
	p.want(codes.OK, api.LowerLimit(t.Context(), client.LowerLimitRequest{User: p.user, File: p.id("db"), IOPS: 100, Adjustable: true}))
	for _, source := range []string{"db", "db@s"} {
		p.want(codes.ResourceExhausted, p.create("clone", 5, source))
		p.want(codes.OutOfRange, p.create("clone", 1<<20, source))
		p.want(codes.InvalidArgument, p.createWith("clone", 1, source, map[string]string{"iops": "501"}))
		p.want(codes.InvalidArgument, p.createWith("clone", 1, source, map[string]string{"bandwidth": "5MB/s"}))
	}
	// A clone that was created and deleted again would be in the recycle bin.
	for dir, want := range map[string]int{"/" + p.user: 1, client.RecycleBin: 0} {
		found, err := api.ListFile(t.Context(), client.ListFileRequest{User: p.user, Dir: dir})
		if err != nil || len(found.FileInfos) != want {
			t.Errorf("%s has %+v, %v; want %d volumes", dir, found.FileInfos, err, want)
		}
	}
	p.want(codes.OK, p.createWith("clone", 4, "db@s", map[string]string{"iops": "500"}))
	p.want(codes.OK, p.createWith("clone", 4, "db@s", map[string]string{"iops": "500"})) // the quota now counts it
}

func TestParameters(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api, _ := apitest.Cluster(t)
	p := newProvisioner(t, api, "k8s")
	create := func(parameters map[string]string) error {
		_, err := p.CreateVolume(t.Context(), &csi.CreateVolumeRequest{Name: "db", Parameters: parameters, VolumeCapabilities: []*csi.VolumeCapability{ext4}})
		return err
	}
	for key, value := range map[string]string{"iops": "9", "bandwidth": "fast", "lazy": "yes", "replicas": "2"} {
		p.want(codes.InvalidArgument, create(map[string]string{key: value}))
	}
	p.want(codes.NotFound, create(map[string]string{"pool": "missing"}))
	_, err := p.volume(t.Context(), p.id("db"))
	p.want(codes.NotFound, err)

	p.want(codes.OK, create(map[string]string{
		"pool": "default", "iops": "500", "bandwidth": "4MB/s",
		"csi.storage.k8s.io/pvc/namespace": "shop", "csi.storage.k8s.io/pvc/name": "orders", "csi.storage.k8s.io/pv/name": "db",
	}))
	got, err := p.volume(t.Context(), p.id("db"))
	if want := (client.Limit{IOPS: 500, Bandwidth: 4 << 20}); err != nil || got.Label != "shop/orders" || got.Limit == nil || *got.Limit != want {
		t.Errorf("got the label %q and the limit %+v, %v; want shop/orders and %+v", got.Label, got.Limit, err, want)
	}

	if pv := got.PersistentVolume; pv == nil || pv.Claim != "orders" || pv.FSType != "ext4" || !slices.Equal(pv.AccessModes, []string{"ReadWriteOnce"}) {
		t.Errorf("got the PersistentVolume %+v", pv)
	}

	// The driver's minimums are those of the cluster.
	lower := func(iops, bandwidth uint64) error {
		return api.LowerLimit(t.Context(), client.LowerLimitRequest{User: p.user, File: p.id("db"), IOPS: iops, Bandwidth: bandwidth})
	}
	p.want(codes.InvalidArgument, lower(minIOPS-1, 0))
	p.want(codes.InvalidArgument, lower(0, minBandwidth-1))
	p.want(codes.OK, lower(minIOPS, minBandwidth))
}

// The class of a moved claim names its old pool, which may be gone.
func TestCloneIsInThePoolOfItsSource(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api, _ := apitest.Cluster(t)
	p := newProvisioner(t, api, "k8s")
	p.want(codes.OK, p.create("db", 1, ""))
	source := &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: p.id("db")}}}
	_, err := p.CreateVolume(t.Context(), &csi.CreateVolumeRequest{
		Name: "copy", Parameters: map[string]string{"pool": "old"}, VolumeContentSource: source, VolumeCapabilities: []*csi.VolumeCapability{ext4},
	})
	p.want(codes.OK, err)
}
