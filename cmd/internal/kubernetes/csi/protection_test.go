package csi

import (
	"fmt"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/cmd/internal/apitest"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

func TestProtectedVolumeIsNotDeleted(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	api, _ := apitest.Cluster(t)
	p := newProvisioner(t, api, "k8s")
	if err := p.create("db", 1, ""); err != nil {
		t.Fatal(err)
	}
	polltest.Await(t, "the newest format", func() bool {
		return api.ProtectFile(t.Context(), client.ProtectFileRequest{File: p.id("db")}) == nil
	})

	_, err := p.DeleteVolume(t.Context(), &csi.DeleteVolumeRequest{VolumeId: p.id("db")})
	if codeOf(err) != codes.FailedPrecondition || !strings.Contains(fmt.Sprint(err), "/k8s/db is protected") {
		t.Errorf("DeleteVolume returned %v: %v", codeOf(err), err)
	}
}
