package role

import (
	"log/slog"
	"net"

	"github.com/localsnap/localsnap/chunkserver/wire"
	"github.com/localsnap/localsnap/cluster/address"
	"github.com/localsnap/localsnap/cluster/identity"
)

// A network opens the sockets of a server or chunkserver. Tests replace it with connections in memory,
// so that a cluster can run in virtual time.
type network interface {
	listen(at address.HostPort) (net.Listener, error)
	listenForPeers(at address.HostPort, allAddresses bool, id *identity.Identity, log *slog.Logger) ([]net.Listener, error)
	openAdmin(dir string, log *slog.Logger) (*admin, error)
	dialer(id *identity.Identity, roles ...identity.Role) wire.Dialer
}

// sockets is the machine's network.
type sockets struct{}

// orSockets returns n or, if that is nil, the machine's network.
func orSockets(n network) network {
	if n == nil {
		return sockets{}
	}
	return n
}

func (sockets) listen(at address.HostPort) (net.Listener, error) { return listen(at) }

func (sockets) listenForPeers(at address.HostPort, allAddresses bool, id *identity.Identity, log *slog.Logger) ([]net.Listener, error) {
	return listenForPeers(at, allAddresses, id, log)
}

func (sockets) openAdmin(dir string, log *slog.Logger) (*admin, error) { return openAdmin(dir, log) }

func (sockets) dialer(id *identity.Identity, roles ...identity.Role) wire.Dialer {
	return id.Dialer(roles...)
}
