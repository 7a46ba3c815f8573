package main

import (
	"fmt"
	"log/slog"

	"github.com/localsnap/localsnap/chunkserver/wire/identity"
	"github.com/localsnap/localsnap/cluster/address"
)

// network holds the transport security flags of a role.
type network struct {
	TLS      string `name:"tls" placeholder:"DIR" help:"Certificate directory from localsnap cert node. Enables TLS on all connections except Unix sockets."`
	Insecure bool   `help:"Allow non-loopback addresses without --tls. Any client that can reach them has full access."`
}

// guard rejects non-loopback listen and dial addresses unless --tls or --insecure is set.
func (n network) guard(flag string, addresses ...address.HostPort) error {
	for _, a := range addresses {
		if n.TLS == "" && !n.Insecure && !a.IsLoopback() {
			return fmt.Errorf("%s %s is not a loopback address, and traffic would be neither authenticated nor encrypted: "+
				"use --tls (see localsnap cert), or --insecure on a trusted network", flag, a)
		}
	}
	return nil
}

// identity loads this process's certificates and checks that they cover role and
// host. An empty host is not checked. The result is nil without --tls.
func (n network) identity(role identity.Role, host string, log *slog.Logger) (*identity.Identity, error) {
	if n.TLS == "" {
		return nil, nil
	}
	id, err := identity.Open(n.TLS, log)
	if err == nil {
		err = id.Serves(role, host)
	}
	if err != nil {
		return nil, fmt.Errorf("--tls: %w", err)
	}
	return id, nil
}

// hostPorts returns the API addresses of servers.
func hostPorts(servers []address.Server) (all []address.HostPort) {
	for _, s := range servers {
		all = append(all, s.HostPort)
	}
	return all
}

// exposed holds the --metrics flag of roles that have no HTTP port.
type exposed struct {
	Metrics address.HostPort `placeholder:"HOST:PORT" help:"Address for Prometheus metrics at /metrics. Default: the admin socket only."`
}

// allowed applies n.guard to the metrics address, if one is set.
func (e exposed) allowed(n network) error {
	if e.Metrics == (address.HostPort{}) {
		return nil
	}
	return n.guard("--metrics", e.Metrics)
}
