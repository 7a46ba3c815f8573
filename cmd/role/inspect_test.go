package role

import (
	"context"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/cluster"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A node is ready even if its server keeps failing. AwaitNode tells the difference.
func TestAwaitNode(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	first := newNode(t, "m1", 1)
	if owner, err := ServerOwner(ctx, first.Server.Dir); owner != (cluster.Owner{}) || err != nil {
		t.Errorf("an empty directory belongs to %+v, %v", owner, err)
	}
	if err := first.Init(ctx); err != nil {
		t.Fatal(err)
	}
	if owner, err := ServerOwner(ctx, first.Server.Dir); owner.ID != "m1" || !owner.Admitted || err != nil {
		t.Errorf("the directory of a stopped server belongs to %+v, %v", owner, err)
	}
	runNode(t, first)
	if err := AwaitNode(ctx, first.Dir); err != nil {
		t.Fatal(err)
	}
	if owner, err := ServerOwner(ctx, first.Server.Dir); owner.ID != "m1" || owner.Cluster == uuid.Nil || err != nil {
		t.Errorf("the directory of a running server belongs to %+v, %v", owner, err)
	}

	twin := newNode(t, "m1", 1)
	twin.Servers = []address.Server{first.Server.Members[0].At}
	runNode(t, twin)
	if err := AwaitNode(ctx, twin.Dir); err == nil || !strings.Contains(err.Error(), "join a cluster") || ctx.Err() != nil {
		t.Errorf("a node whose server is not admitted: %v, %v", err, ctx.Err())
	}
}
