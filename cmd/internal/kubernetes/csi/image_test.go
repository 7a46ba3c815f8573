package csi

import (
	"fmt"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestClaimOfAnImage(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api, _ := apitest.Cluster(t)
	p, ctx := newProvisioner(t, api, "k8s"), t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	publish := func(name string) {
		_, err := api.CreateSnapshot(ctx, client.CreateSnapshotRequest{User: "ann", File: "/golden", Name: name})
		must(err)
		must(api.ShareSnapshot(ctx, client.ShareSnapshotRequest{User: "ann", File: "/golden", Name: name, With: []string{"k8s"}}))
	}
	claim := func(name string, capacity *csi.CapacityRange, encrypted string) (int64, error) {
		reply, err := p.CreateVolume(ctx, &csi.CreateVolumeRequest{
			Name: name, CapacityRange: capacity, Parameters: map[string]string{"image": "/golden", "encrypted": encrypted}, VolumeCapabilities: []*csi.VolumeCapability{ext4},
		})
		return reply.GetVolume().GetCapacityBytes(), err
	}
	wantSize := func(name string, required, want int64) {
		t.Helper()
		if size, err := claim(name, &csi.CapacityRange{RequiredBytes: required * gib}, "false"); err != nil || size != want*gib {
			t.Errorf("%s has %d bytes, %v; want %d GiB", name, size, err, want)
		}
	}

	must(api.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/golden", Size: 2}))
	_, err := claim("early", nil, "false")
	p.want(codes.NotFound, err)

	publish("v1")
	wantSize("small", 1, 2)
	wantSize("large", 3, 3)
	must(api.Extend(ctx, client.ExtendRequest{User: "ann", File: "/golden", Size: 4}))
	publish("v2")
	wantSize("small", 1, 2) // a retry
	wantSize("next", 1, 4)
	if f, err := p.file(ctx, p.id("next")); err != nil || f.Status != client.Unflattened || f.Expires != 0 {
		t.Errorf("the clone is %+v, %v", f, err)
	}

	_, err = claim("refused", &csi.CapacityRange{RequiredBytes: gib, LimitBytes: gib}, "false")
	p.want(codes.OutOfRange, err)
	_, err = claim("refused", nil, "true")
	p.want(codes.InvalidArgument, err)
	_, err = p.file(ctx, p.id("refused"))
	p.want(codes.NotFound, err)

	// The driver cannot know whether a claim uses an earlier call's clone. So it keeps the clone, and names it.
	_, err = claim("next", nil, "true")
	p.want(codes.InvalidArgument, err)
	if !strings.Contains(fmt.Sprint(err), p.id("next")) {
		t.Errorf("the refusal does not name the clone: %v", err)
	}
	wantSize("next", 1, 4)
}
