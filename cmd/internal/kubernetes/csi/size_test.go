package csi

import (
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// Only a class with exactSize gets sizes that are not whole GiB. Its clones and expansions do too.
func TestExactSize(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api, _ := apitest.Cluster(t)
	p := newProvisioner(t, api, "exact")
	const mib = 1 << 20
	create := func(name, exact string, size int64, source *csi.VolumeContentSource) (int64, error) {
		reply, err := p.CreateVolume(t.Context(), &csi.CreateVolumeRequest{
			Name: name, CapacityRange: &csi.CapacityRange{RequiredBytes: size}, VolumeCapabilities: []*csi.VolumeCapability{ext4},
			Parameters: map[string]string{"exactSize": exact}, VolumeContentSource: source,
		})
		return reply.GetVolume().GetCapacityBytes(), err
	}
	expand := func(name string, size int64) (int64, error) {
		reply, err := p.ControllerExpandVolume(t.Context(), &csi.ControllerExpandVolumeRequest{VolumeId: p.id(name), CapacityRange: &csi.CapacityRange{RequiredBytes: size}})
		return reply.GetCapacityBytes(), err
	}
	want := func(size int64) func(int64, error) {
		return func(got int64, err error) {
			t.Helper()
			if got != size || err != nil {
				t.Errorf("%d bytes, %v; want %d", got, err, size)
			}
		}
	}
	polltest.Await(t, "the newest format", func() bool {
		_, err := create("small", "true", 100*mib-1, nil)
		return err == nil
	})
	want(100 * mib)(create("small", "true", 100*mib-1, nil))
	want(200 * mib)(expand("small", 200*mib))
	want(200 * mib)(expand("small", 150*mib))
	small := &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: p.id("small")}}}
	want(300 * mib)(create("clone", "true", 300*mib, small))
	want(gib)(create("whole", "false", 100*mib, nil))
	want(2 * gib)(expand("whole", gib+mib))
}
