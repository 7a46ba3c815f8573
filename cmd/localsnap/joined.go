package main

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/alecthomas/kong"

	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cluster/identity"
	"github.com/localsnap/localsnap/cmd/role"
)

// installed returns the directories of this machine's node.
func installed() *nodeSetup {
	return &nodeSetup{
		ConfigDir: cmp.Or(os.Getenv("LOCALSNAP_CONFIG_DIR"), "/etc/localsnap"),
		DataDir:   cmp.Or(os.Getenv("LOCALSNAP_DATA_DIR"), "/var/lib/localsnap"),
	}
}

// serverSocket returns the path of the admin socket of this machine's metadata server.
func (s *nodeSetup) serverSocket() string {
	return filepath.Join(s.DataDir, "server", role.AdminSocket)
}

// userDir holds the certificate with which a machine without a metadata server uses the API.
func (s *nodeSetup) userDir() string { return filepath.Join(s.ConfigDir, "user") }

// configured returns the node that node.conf describes, or nil if the file is unreadable or describes none.
func (s *nodeSetup) configured() *nodeServe {
	flags := slices.Concat(storedFlags(s.configFile(), "LOCALSNAP_NODE"), storedFlags(s.configFile(), "LOCALSNAP_ARGS"))
	if len(flags) == 0 {
		return nil
	}
	node, err := s.parseServe(flags)
	if err != nil {
		return nil
	}
	return node
}

// parseServe parses flags as the node's unit would.
func (s *nodeSetup) parseServe(flags []string) (*nodeServe, error) {
	var c commands
	parser, err := newParser(&c, kong.Writers(io.Discard, io.Discard), kong.Exit(func(int) {}))
	if err != nil {
		return nil, err
	}
	_, err = parser.Parse(append([]string{"node", "serve", "--data=" + s.DataDir}, flags...))
	return &c.Node.Serve, err
}

// useJoined directs a to the cluster that this machine has joined, if any. The caller has found no
// running server on this machine.
func (a *access) useJoined(s *nodeSetup) {
	node := s.configured()
	if node == nil {
		return
	}
	var servers []address.Server
	for _, server := range slices.Concat(role.LearnedServers(filepath.Join(s.DataDir, "node")), node.Servers) {
		if !slices.Contains(servers, server) {
			servers = append(servers, server)
		}
	}
	_, noUser := os.Stat(s.userDir())
	switch {
	case len(servers) == 0:
		return
	case node.TLS == "" || a.TLS != "":
	case node.has(identity.Server): // commands run as root while it is up, so they must not change users now
		a.noServer = fmt.Errorf("%w: this machine's metadata server is not running: see systemctl status %s, or use the others with --tls DIR", errUnreachable, nodeUnit)
		return
	case noUser != nil:
		a.noServer = fmt.Errorf("this machine has no metadata server, so commands need a user's certificate: copy the output of localsnap cert user to %s", s.userDir())
		return
	default:
		a.TLS = s.userDir()
	}
	a.Servers, a.noServer, a.hasGateway = servers, nil, node.has(identity.Gateway)
}
