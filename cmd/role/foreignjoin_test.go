package role

import (
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A server has founded a cluster by mistake, and is started again to join the right one.
func TestJoinOfAnotherClusterIsReported(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	t.Run("without TLS", func(t *testing.T) {
		t.Parallel()
		testForeignJoin(t, [2]*identity.Identity{}, nil, "[0-9a-f-]{36}")
	})
	t.Run("with another CA", func(t *testing.T) {
		t.Parallel()
		theirs, own := filepath.Join(t.TempDir(), "ca"), filepath.Join(t.TempDir(), "ca")
		ids := [2]*identity.Identity{issueFor(t, theirs, testDay, identity.Server), issueFor(t, own, testDay, identity.Server)}
		testForeignJoin(t, ids, issueFor(t, own, testDay, identity.Admin), `"unknown, because it has another CA"`)
	})
}

// testForeignJoin tells the second server to join the first. Its log must name a cluster that matches theirCluster.
func testForeignJoin(t *testing.T, ids [2]*identity.Identity, admin *identity.Identity, theirCluster string) {
	e, log := startEnsemble(t, 2), new(logbook)
	start := func(i int, join ...address.Server) {
		s := &Server{
			ID: e.id(i), Members: []address.Member{{ID: e.id(i), At: e.servers[i]}}, Join: join, Dir: filepath.Join(e.dir, e.id(i)),
			Identity: ids[i], Log: slog.New(slog.NewTextHandler(log, nil)),
		}
		e.roles[i] = e.run(s.Run)
	}
	start(0)
	start(1)

	stray := userWith(t, admin, e.servers[1])
	awaitReport := func(want string) {
		t.Helper()
		polltest.Await(t, "a founded cluster that reports the address "+want, func() bool {
			reply, err := stray.ListServers(t.Context(), client.ListServersRequest{})
			return err == nil && reply.Cluster != uuid.Nil.String() && reply.Servers[0].ForeignJoin == want
		})
	}
	awaitReport("")

	if err := e.roles[1].Stop(); err != nil {
		t.Fatal(err)
	}
	start(1, e.servers[0])
	awaitReport(e.servers[0].String())

	warning := "WARN.*belong to another cluster.*empty directory.* at=" + e.servers[0].String() + " their_cluster=" + theirCluster
	if len(log.lines(warning)) != 1 {
		t.Errorf("want one line that matches %s, but the warnings are %q", warning, log.lines("WARN"))
	}
}
