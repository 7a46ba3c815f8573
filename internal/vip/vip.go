// Package vip has the rules for the cluster's address, a virtual IP address that the nodes move between them.
// The metadata, the nodes and their root units each apply these rules, so that none has to trust another.
package vip

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"time"

	"github.com/localsnap/localsnap/internal/quote"
	"github.com/localsnap/localsnap/internal/warning"
)

// The ports at the cluster's address.
const (
	Port      = 5555 // the API, with TLS
	PlainPort = 5556 // Curve's actions, for the allowed clients
)

// The limits of the setting.
const (
	MaxHosts   = 16
	MaxClients = 128
	MaxServers = 7 // that haproxy.cfg can list
)

// LongestMove bounds the time for which the address ignores new connections when it moves. The holder waits 15 s for
// running requests, and its successor takes over within four seconds.
const LongestMove = 20 * time.Second

// OwnBalancer is the advice for a cluster that cannot have an address.
const OwnBalancer = "use a load balancer of your own, as docs/install/balancer.md describes"

// ParseIP parses the cluster's address as an operator types it.
func ParseIP(text string) (netip.Addr, error) {
	if prefix, err := netip.ParsePrefix(text); err == nil {
		return netip.Addr{}, fmt.Errorf("%s has a prefix length, which the nodes take from their own addresses: write %s", prefix, prefix.Addr())
	}
	if withPort, err := netip.ParseAddrPort(text); err == nil {
		return netip.Addr{}, fmt.Errorf("%s has a port, but the ports are always %d and %d: write %s", withPort, Port, PlainPort, withPort.Addr())
	}

	ip, err := netip.ParseAddr(text)
	if err != nil {
		return ip, fmt.Errorf("%.80q is not an IPv4 address such as 10.0.0.50", text)
	}
	return ip, nil
}

// CheckIP returns an error unless ip can be a cluster's address on some network.
func CheckIP(ip netip.Addr) error {
	switch {
	case ip.Is6():
		return fmt.Errorf("%s is an IPv6 address, but the cluster's address must be IPv4: %s", ip, OwnBalancer)
	case !ip.IsGlobalUnicast():
		return fmt.Errorf("other machines cannot connect to %s: choose a free address on the nodes' subnet", ip)
	}
	return nil
}

// OnSubnet reports whether a machine on subnet can have ip. That excludes the subnet's first and last address.
func OnSubnet(subnet netip.Prefix, ip netip.Addr) bool {
	if !ip.Is4() || !subnet.Contains(ip) {
		return false
	}

	last := ^uint32(0) >> subnet.Bits()
	host := binary.BigEndian.Uint32(ip.AsSlice()) & last
	return host != 0 && host != last
}

var hostLabel = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?$`)

// CheckHost returns an error unless name is a DNS name.
func CheckHost(name string) error {
	const maxName = 253
	_, notIP := netip.ParseAddr(name)
	valid := notIP != nil && len(name) <= maxName
	for label := range strings.SplitSeq(name, ".") {
		valid = valid && hostLabel.MatchString(label)
	}

	if !valid {
		return fmt.Errorf("%.80q is not a DNS name: write one such as disks.example.com, without a port", name)
	}
	return nil
}

// ParseClient parses the address of a client of the plain port, or a network of such clients.
func ParseClient(text string) (netip.Prefix, error) {
	full := text
	if !strings.Contains(text, "/") {
		full += "/32"
	}

	network, err := netip.ParsePrefix(full)
	if err != nil {
		return network, fmt.Errorf("%.80q is neither an IPv4 address nor a network such as 10.0.1.0/28", text)
	}
	return network, CheckClient(network)
}

// CheckClient returns an error unless network can identify clients of the plain port.
func CheckClient(network netip.Prefix) error {
	switch {
	case !network.IsValid() || !network.Addr().Is4():
		return fmt.Errorf("client %s is not IPv4, so it cannot reach the cluster's address", network.Addr())
	case network != network.Masked():
		return fmt.Errorf("client %s is ambiguous: write %s for the machine, or %s for its network", network, network.Addr(), network.Masked())
	case network.Bits() == 0:
		return fmt.Errorf("client %s would admit every machine: name an address or a smaller network", network)
	}
	return nil
}

// ClientText is the inverse of [ParseClient].
func ClientText(network netip.Prefix) string { return strings.TrimSuffix(network.String(), "/32") }

// StillAdmitted says why revoking a token of the plain port does not lock its client out.
func StillAdmitted(client string) string {
	return warning.PlainTokenReturns.With(client, quote.Argument(client))
}
