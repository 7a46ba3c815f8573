package role

import (
	"testing"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
)

// A server has founded a cluster by mistake, and is started again to join the right one.
func TestJoinOfAnotherClusterIsReported(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	e := startEnsemble(t, 2)
	e.start(0)
	e.start(1)

	stray := client.New(e.servers[1].String())
	defer stray.HTTP.CloseIdleConnections()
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
	e.start(1, e.servers[0])
	awaitReport(e.servers[0].String())
}
