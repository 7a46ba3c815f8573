package role

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"syscall"

	"github.com/localsnap/localsnap/api"
	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cmd/internal/node/netpath"
	"github.com/localsnap/localsnap/internal/hosts"
)

// A network opens the sockets of a server or chunkserver. Tests replace it with connections in memory,
// so that a cluster can run in virtual time.
type network interface {
	listen(at address.HostPort) (net.Listener, error)
	listenOnPaths(at address.HostPort) (net.Listener, error) // for the cluster's own connections
	listenForPeers(at address.HostPort, allAddresses bool, id *identity.Identity, log *slog.Logger) ([]net.Listener, error)
	openAdmin(dir string, log *slog.Logger) (*admin, error)
	dialer(id *identity.Identity, roles ...identity.Role) wire.Dialer
	transport(server string, id *identity.Identity) http.RoundTripper // for a server's requests to the API of others
}

// sockets is the machine's network. In a node, it listens and dials on all paths.
type sockets struct {
	paths *netpath.Table // nil unless the role is part of a node
	host  string         // the node's main address
}

// orSockets returns n or, if that is nil, the machine's network.
func orSockets(n network) network {
	if n == nil {
		return sockets{}
	}
	return n
}

// network returns the sockets of the node's roles. n may be nil.
func (n *Node) network() sockets {
	if n == nil {
		return sockets{}
	}
	return sockets{n.paths, n.Address.Host}
}

// listen listens on TCP. A node with a storage network must start while its main link is down, when the
// machine may lack the main address.
func (s sockets) listen(at address.HostPort) (net.Listener, error) {
	l, err := listen(at)
	if errors.Is(err, syscall.EADDRNOTAVAIL) && at.Host == s.host && s.paths != nil && s.paths.Active() {
		return hosts.ListenAbsent(at.String())
	}
	return l, err
}

func (s sockets) listenOnPaths(at address.HostPort) (net.Listener, error) {
	l, err := s.listen(at)
	if err != nil || s.paths == nil {
		return l, err
	}
	return s.paths.Extend(l), nil
}

func (sockets) openAdmin(dir string, log *slog.Logger) (*admin, error) { return openAdmin(dir, log) }

func (s sockets) dialer(id *identity.Identity, roles ...identity.Role) wire.Dialer {
	dial := id.Dialer(roles...)
	return func(ctx context.Context, address string) (net.Conn, error) { return dial(s.onPaths(ctx), address) }
}

func (sockets) transport(server string, id *identity.Identity) http.RoundTripper {
	return api.Speak(server, id)
}

// onPaths returns a context in which connections to other nodes use the chosen paths.
func (s sockets) onPaths(ctx context.Context) context.Context {
	if s.paths == nil {
		return ctx
	}
	return s.paths.Context(ctx)
}
