package role

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/google/uuid"

	"github.com/localsnap/localsnap/chunkserver/chunk"
	"github.com/localsnap/localsnap/chunkserver/gateway"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/chunkserver/nbd"
	"github.com/localsnap/localsnap/chunkserver/volume"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
)

// A serverGateway serves the data routes of a metadata server. It connects at the first request, so a cluster that
// does not use those routes has no such gateways.
type serverGateway struct {
	server *Server

	mu      sync.Mutex
	session *volume.Session // nil until the first request
	volumes *gateway.Gateway
	closed  bool
}

// exports implements api.Server.Exports.
func (g *serverGateway) exports(user string, admin bool) (nbd.Exports, error) {
	if err := g.start(); err != nil {
		return nil, err
	}
	return g.volumes.RemoteExports(user, admin), nil
}

// Unreachable returns the copysets whose primary the gateway cannot reach. See volume.Session.Unreachable.
func (g *serverGateway) Unreachable(ctx context.Context, copysets []chunk.CopysetID) (map[chunk.CopysetID]chunk.ChunkserverID, error) {
	if err := g.start(); err != nil {
		return nil, err
	}
	return g.session.Unreachable(ctx, copysets)
}

// start connects the gateway, unless it is connected. After a success, session and volumes no longer change.
func (g *serverGateway) start() error {
	g.mu.Lock()
	defer g.mu.Unlock()

	if g.closed {
		return errors.New("the server's gateway has stopped")
	}
	if g.session != nil {
		return nil
	}

	session, err := volume.Connect(g.config())
	if err != nil {
		return fmt.Errorf("start the server's gateway: %w", err)
	}
	g.session, g.volumes = session, gateway.New(session, 0)
	return nil
}

func (g *serverGateway) config() volume.Config {
	s := g.server

	// The ID need not survive a restart, because a writer's next connection fences the previous one by its number.
	run := uuid.NewString()
	config := volume.Config{
		Gateway: inventory.ServerGatewayPrefix + s.ID + ":" + run, Run: run, Build: s.Version, Log: s.log,
		Dial: s.network.dialer(s.Identity, identity.Server, identity.Chunkserver), Near: s.near, Cluster: g.clusterID,
	}
	for _, member := range append(s.node.Servers(), s.node.Self()) { // a server that is joining knows no members yet
		config.Servers = append(config.Servers, member.Control)
	}
	if n := s.machine; n != nil {
		config.Local, config.Secondary, config.Deposit = n.localServer, n.localSecondary, n.deposit
	}
	return config
}

// clusterID returns the server's cluster, or "" while that is unknown. Its tokens must open no other cluster's volumes.
func (g *serverGateway) clusterID(context.Context) string {
	if id := g.server.node.Cluster(); id != uuid.Nil {
		return id.String()
	}
	return ""
}

// close must follow the end of all streams.
func (g *serverGateway) close() {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.closed = true
	if g.session != nil {
		g.session.Close()
	}
}
