package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/setup"
	"github.com/localsnap/localsnap/cmd/role"
)

// configured returns the node that node.conf describes, or nil if the file is invalid or describes none.
func configured(s setup.Dirs) *nodeServe {
	node, _ := readNode(s) // doctor reports the error
	return node
}

// readNode returns the node that node.conf describes, or nil if the file is unreadable or describes none.
func readNode(s setup.Dirs) (*nodeServe, error) {
	config := s.NodeConfig()
	if len(config.Flags()) == 0 {
		return nil, nil
	}
	node, err := parseServe(s.DataDir, config.Flags())
	if err != nil {
		return nil, config.Locate(err)
	}
	return node, nil
}

// parseServe parses flags as the node's unit would.
func parseServe(dataDir string, flags []string) (*nodeServe, error) {
	var c commands
	parser, err := newParser(&c, kong.IgnoreFields(commandsOtherThan("node")...), kong.Writers(io.Discard, io.Discard), kong.Exit(func(int) {}))
	if err != nil {
		return nil, err
	}
	_, err = parser.Parse(append([]string{"node", "serve", "--data=" + dataDir}, flags...))
	return &c.Node.Serve, err
}

// keepsServer reports whether the node has a metadata server that has not left the cluster.
func (c *nodeServe) keepsServer(ctx context.Context, s setup.Dirs) bool {
	return c.has(identity.Server) && !role.ServerLeft(ctx, s.DataDir)
}

// A joinedCluster is the cluster of which this machine is a node.
type joinedCluster struct {
	node    *nodeServe
	servers []address.Server
}

// useJoined directs a to the cluster that this machine has joined, if any. The caller has found no
// running server on this machine.
func (a *access) useJoined(s setup.Dirs) {
	for _, warning := range s.NodeConfig().Warnings {
		fmt.Fprintln(a.err, "warning:", plain(warning))
	}
	node, err := readNode(s)
	if err != nil {
		a.noServer = fmt.Errorf("%w: %w", errUnreachable, err)
	}
	if node == nil {
		return
	}
	var servers []address.Server
	for _, server := range slices.Concat(role.LearnedServers(filepath.Join(s.DataDir, "node")), node.Servers) {
		if !slices.Contains(servers, server) {
			servers = append(servers, server)
		}
	}
	if len(servers) == 0 {
		return
	}
	a.joined = &joinedCluster{node, servers}
	_, noUser := os.Stat(s.UserDir())
	switch {
	case node.TLS == "" || a.TLS != "":
	case node.keepsServer(context.Background(), s): // commands run as root while it is up, so they must not change users now
		a.noServer = fmt.Errorf("%w: this machine's metadata server is not running: see systemctl status %s, or use the others with --tls DIR", errUnreachable, setup.Unit)
		return
	case noUser != nil:
		a.noServer = fmt.Errorf("this machine has no metadata server, so commands need a user's certificate: copy the output of localsnap cert user to %s", s.UserDir())
		return
	default:
		a.TLS = s.UserDir()
	}
	a.Servers, a.noServer, a.hasGateway = servers, nil, node.has(identity.Gateway)
}
