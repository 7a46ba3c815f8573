package csi

import (
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestAttributesStayWithinTheBindingLimit(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api, _ := apitest.Cluster(t)
	p := newProvisioner(t, api, "k8s")
	create := func(iops string) error {
		_, err := p.CreateVolume(t.Context(), &csi.CreateVolumeRequest{
			Name: "db", VolumeCapabilities: []*csi.VolumeCapability{ext4},
			Parameters: map[string]string{"iops": "900"}, MutableParameters: map[string]string{"iops": iops},
		})
		return err
	}
	modify := func(key, value string, code codes.Code, want client.Limit) {
		t.Helper()
		_, err := p.ControllerModifyVolume(t.Context(), &csi.ControllerModifyVolumeRequest{VolumeId: p.id("db"), MutableParameters: map[string]string{key: value}})
		p.want(code, err)
		got, err := p.volume(t.Context(), p.id("db"))
		if err != nil || got.Limit == nil || *got.Limit != want {
			t.Fatalf("after %s=%s, the limit is %+v, %v; want %+v", key, value, got.Limit, err, want)
		}
	}
	p.want(codes.InvalidArgument, create("901"))
	_, err := p.volume(t.Context(), p.id("db"))
	p.want(codes.NotFound, err)

	p.want(codes.OK, create("100"))
	p.want(codes.OK, create("100"))
	modify("pool", "fast", codes.InvalidArgument, client.Limit{IOPS: 100})
	modify("iops", "901", codes.InvalidArgument, client.Limit{IOPS: 100})
	modify("iops", "900", codes.OK, client.Limit{IOPS: 900})
	modify("bandwidth", "2MB/s", codes.OK, client.Limit{IOPS: 900, Bandwidth: 2 << 20})
	modify("bandwidth", "4MB/s", codes.OK, client.Limit{IOPS: 900, Bandwidth: 4 << 20})

	// An administrator's limit binds, even if it equals the current one.
	binding := client.Limit{IOPS: 900, Bandwidth: 4 << 20}
	p.want(codes.OK, api.LimitFile(t.Context(), client.LimitFileRequest{User: p.user, File: p.id("db"), Limit: binding}))
	modify("bandwidth", "8MB/s", codes.InvalidArgument, binding)
}
