// Package address parses the addresses in flags and configuration files, and derives related ports
// from them.
package address

import (
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/localsnap/localsnap/cluster"
)

// A metadata server is identified by its API address. Its other ports are at fixed offsets.
const (
	raftOffset    = 10 // for the other servers
	controlOffset = 20 // for chunkservers and gateways
)

// HostPort is an address of the form HOST:PORT.
type HostPort struct {
	Host string
	Port int
}

// Loopback returns the address of a port on 127.0.0.1.
func Loopback(port int) HostPort { return HostPort{"127.0.0.1", port} }

func (a *HostPort) UnmarshalText(text []byte) error {
	host, service, err := net.SplitHostPort(string(text))
	if err != nil {
		return err
	}
	port, err := strconv.ParseUint(service, 10, 16)
	if err != nil {
		return fmt.Errorf("%q: the port must be a number from 0 to 65535", text)
	}
	*a = HostPort{host, int(port)}
	return nil
}

func (a HostPort) String() string { return net.JoinHostPort(a.Host, strconv.Itoa(a.Port)) }

// Plus returns the address that is offset ports higher.
func (a HostPort) Plus(offset int) HostPort { return HostPort{a.Host, a.Port + offset} }

// IsLoopback reports whether the host is localhost or a loopback address.
func (a HostPort) IsLoopback() bool {
	ip := net.ParseIP(a.Host)
	return a.Host == "localhost" || ip != nil && ip.IsLoopback()
}

// CheckResolved returns an error if the host is a machine's name, but a listener for it has a
// loopback address. Debian and Ubuntu list the machine's own name as 127.0.1.1.
func (a HostPort) CheckResolved(listener net.Addr) error {
	if tcp, ok := listener.(*net.TCPAddr); ok && tcp.IP.IsLoopback() && !a.IsLoopback() {
		return fmt.Errorf("on this machine, %s resolves to the loopback address %s: correct /etc/hosts, or use the machine's IP address", a.Host, tcp.IP)
	}
	return nil
}

// Reachable reports whether the address can be advertised to peers: neither its host nor its port
// is a wildcard.
func (a HostPort) Reachable() bool {
	ip := net.ParseIP(a.Host)
	return a.Host != "" && a.Port != 0 && (ip == nil || !ip.IsUnspecified())
}

// Server is the API address of a metadata server.
type Server struct{ HostPort }

// UnmarshalText also accepts a URL. It ignores the scheme, which does not control TLS.
func (a *Server) UnmarshalText(text []byte) error {
	address := strings.TrimSuffix(schemes.Replace(string(text)), "/")
	if err := a.HostPort.UnmarshalText([]byte(address)); err != nil {
		return err
	}
	if !a.Reachable() || a.Port+controlOffset > 65535 {
		return fmt.Errorf("invalid server address %q: it needs a host, and a port from 1 to %d", text, 65535-controlOffset)
	}
	return nil
}

var schemes = strings.NewReplacer("http://", "", "https://", "")

// Raft returns the address for other servers.
func (a Server) Raft() HostPort { return a.Plus(raftOffset) }

// Control returns the address for chunkservers and gateways.
func (a Server) Control() HostPort { return a.Plus(controlOffset) }

// Texts returns the API addresses of servers as strings.
func Texts(servers []Server) (texts []string) {
	for _, s := range servers {
		texts = append(texts, s.String())
	}
	return texts
}

// Controls returns the control addresses of servers as strings.
func Controls(servers []Server) (texts []string) {
	for _, s := range servers {
		texts = append(texts, s.Control().String())
	}
	return texts
}

// Member is the ID and API address of a metadata server, written ID=HOST:PORT.
type Member struct {
	ID string
	At Server
}

func (m *Member) UnmarshalText(text []byte) error {
	id, at, ok := strings.Cut(string(text), "=")
	if !ok || id == "" {
		return fmt.Errorf("invalid server %q: write ID=HOST:PORT", text)
	}
	m.ID = id
	return m.At.UnmarshalText([]byte(at))
}

// Server returns all addresses of the member.
func (m Member) Server() cluster.Server {
	return cluster.Server{ID: m.ID, API: m.At.String(), Raft: m.At.Raft().String(), Control: m.At.Control().String()}
}

// Locate derives a server's addresses from its Raft address, the only one that the cluster stores.
func Locate(id, raft string) cluster.Server {
	var at HostPort
	if err := at.UnmarshalText([]byte(raft)); err != nil {
		return cluster.Server{ID: id, Raft: raft} // not an address that this package produced
	}
	return Member{id, Server{at.Plus(-raftOffset)}}.Server()
}
