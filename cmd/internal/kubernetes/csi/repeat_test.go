package csi

import (
	"errors"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestCallsAreIdempotentAfterWrites(t *testing.T) {
	t.Parallel()
	api, _ := apitest.Cluster(t)
	p := newProvisioner(t, api, "k8s")
	create := func() *csi.CreateVolumeGroupSnapshotResponse {
		p.want(codes.OK, errors.Join(p.create("db", 1, ""), p.takeSnapshot("db", "s"), p.create("of-snapshot", 2, "db@s"), p.create("of-volume", 2, "db")))
		group, err := groups{controller: p.controller}.CreateVolumeGroupSnapshot(t.Context(), &csi.CreateVolumeGroupSnapshotRequest{
			Name: "g", SourceVolumeIds: []string{p.id("db"), p.id("of-volume")},
		})
		p.want(codes.OK, err)
		return group
	}

	first := create()
	for _, name := range []string{"db", "of-snapshot", "of-volume"} {
		apitest.Write(t, api, p.user, p.id(name), "written")
	}
	if again := create(); !proto.Equal(first, again) {
		t.Errorf("the group snapshot was %v, and is now %v", first, again)
	}

	p.want(codes.AlreadyExists, p.create("of-volume", 2, ""))
	p.want(codes.AlreadyExists, p.create("of-volume", 2, "db@s"))
	p.want(codes.AlreadyExists, p.create("db", 1, "of-volume"))
}

// A driver of version 0.12.0 was interrupted after Clone, and its retries fail because the source is in use.
func TestUpgradedDriverCompletesAClone(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api, _ := apitest.Cluster(t)
	p, ctx := newProvisioner(t, api, "k8s"), t.Context()
	p.want(codes.OK, p.create("db", 1, ""))
	first, err := api.CloneVolume(ctx, client.CloneRequest{User: p.user, Source: p.id("db"), Lazy: true, Destination: p.id("claim")})
	p.want(codes.OK, err)

	apitest.Write(t, api, p.user, p.id("db"), "later")
	_, err = api.Copy(ctx, client.CopyRequest{User: p.user, Source: p.id("db"), Destination: p.id("claim"), Size: 2})
	p.want(codes.AlreadyExists, err)

	p.want(codes.OK, p.create("claim", 2, "db"))
	p.waitFlattened("claim")
	if claim, err := p.volume(ctx, p.id("claim")); err != nil || claim.ID != first.ID {
		t.Errorf("the claim has the volume %+v, %v; want the first clone %s", claim, err, first.ID)
	}
}
