package role

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/api/doctor"
	"github.com/localsnap/localsnap/chunkserver"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/integration/testkit/memnet"
	"github.com/localsnap/localsnap/integration/testkit/polltest"
	"github.com/localsnap/localsnap/integration/testkit/tier"
	"github.com/localsnap/localsnap/internal/launch"
)

// The machine of the leader is rebuilt, and creates a second cluster at its old address.
func TestGatewaySkipsForeignLeader(t *testing.T) {
	virtual(t, func(t *testing.T) {
		f, ctx := startFleet(t, nil), t.Context()
		if err := f.users.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/v", Size: 1}); err != nil {
			t.Fatal(err)
		}
		i := f.leader()
		rebuilt := f.members[i]

		// The gateway reaches only the stranger for a while.
		var misled atomic.Bool
		var visits atomic.Int32
		session := connectGateway(t, address.Controls(f.addresses), "idle", func(ctx context.Context, to string) (net.Conn, error) {
			if misled.Load() {
				visits.Add(1)
				to = rebuilt.At.Control().String()
			}
			return memnet.Dial(ctx, to)
		})
		if _, err := session.Stat(ctx, "/v", ""); err != nil {
			t.Fatal(err)
		}
		misled.Store(true)
		f.stop(&f.servers[i])
		stranger := &Server{ID: rebuilt.ID, Members: []address.Member{rebuilt}, Dir: t.TempDir(), network: networkOf(t)}
		launch.Ready(t, &stranger.Ready, stranger.Run)
		visits.Store(0)
		f.await("the gateway to keep searching", func() bool { return visits.Load() > 20 })

		misled.Store(false)
		if _, err := session.Attach(ctx, wire.Open{Path: "/v"}); err != nil {
			t.Error(err)
		}

		// A server's own gateway starts with the first data request, and may try the stranger first.
		config := (&serverGateway{server: f.servers[f.leader()].server}).config()
		config.Servers = slices.Insert(config.Servers, 0, rebuilt.At.Control().String())
		late, err := volume.Connect(config)
		succeed(t, err)
		defer late.Close()
		if _, err := late.Stat(ctx, "/v", ""); err != nil {
			t.Errorf("the gateway of a server: %v", err)
		}

		servers, err := clientOf(t, slices.Delete(slices.Clone(f.addresses), i, i+1)).ListServers(ctx, client.ListServersRequest{})
		namesStranger := func(f doctor.Finding) bool { return strings.Contains(f.What, stranger.node.Cluster().String()) }
		if !slices.ContainsFunc(doctor.Judge(&doctor.Evidence{Servers: servers}), namesStranger) {
			t.Errorf("doctor does not name the stranger: %+v, %v", servers, err)
		}
	})
}

// A node without a server restarts, and the first address that it knows now leads another cluster.
func TestNodeTakesClusterFromItsDrives(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	var addresses []address.Server
	for _, name := range []string{"stranger", "own"} {
		n := newNode(t, name, 0)
		n.Bootstrap = true
		runNode(t, n)
		addresses = append(addresses, n.Server.Members[0].At)
	}
	own := clientOf(t, addresses[1:])

	n := newNode(t, "storage", 3)
	n.Server, n.Servers = nil, addresses[1:]
	first := launch.Go(n.Run)
	polltest.Await(t, "the drives to join", func() bool {
		joined := 0
		for _, server := range n.local.Range {
			if server.(*chunkserver.Server).Cluster() != "" {
				joined++
			}
		}
		return joined == len(n.Chunkservers)
	})
	if err := errors.Join(own.CreateFile(ctx, client.CreateFileRequest{User: "ann", File: "/v", Size: 1}), first.Stop()); err != nil {
		t.Fatal(err)
	}

	n = &Node{Dir: n.Dir, Chunkservers: n.Chunkservers, Gateway: n.Gateway, Servers: addresses}
	runNode(t, n)
	if servers, err := n.leader().ListServers(ctx, client.ListServersRequest{}); err != nil || servers.Servers[0].ID != "own" {
		t.Errorf("the node's requests reach %+v, %v", servers, err)
	}
	remote, err := nbd.Client{Address: n.Gateway.socket()}.Open(ctx, "/v")
	if err != nil {
		t.Fatal(err)
	}
	remote.Close(true)
}

// A restore keeps the cluster's ID, so a gateway that has run since before the backup accepts the new leader.
func TestGatewaySurvivesRestore(t *testing.T) {
	virtual(t, func(t *testing.T) {
		places := scattered(1)[:2]
		v := startViews(t, places...)
		v.create("/v", 1)
		v.write("/v", places[0])
		running := v.session

		v.restore(v.backup())
		_, err := running.Stat(v.ctx, "/v", "")
		succeed(t, err)
		v.write("/v", places[1])
		v.compare()
	})
}
