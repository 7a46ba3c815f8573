package agent

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/cmd/internal/node/balancer"
	"github.com/localsnap/localsnap/internal/vip"
)

const (
	// resolvePeriod is the interval between two lookups of a name. resolveTimeout bounds one, so that those of all
	// servers take less time than the root unit waits for a heartbeat.
	resolvePeriod  = 10 * time.Second
	resolveTimeout = time.Second
	// probeTime allows for two ARP requests.
	probeTime = 1500 * time.Millisecond
)

// servers returns the members of the plan whose addresses are known.
func (a *Agent) servers(ctx context.Context) (servers []balancer.Server) {
	for _, m := range a.settings.Plan.Members {
		host, portText, _ := net.SplitHostPort(m.Address)
		port, err := strconv.ParseUint(portText, 10, 16)
		ip, known := a.resolve(ctx, host)
		if err == nil && known && len(servers) < vip.MaxServers {
			servers = append(servers, balancer.Server{Name: m.Name, Address: netip.AddrPortFrom(ip, uint16(port))})
		}
	}
	return servers
}

// resolve returns the address of a host, and prefers IPv4. While DNS fails, it returns the last known one.
func (a *Agent) resolve(ctx context.Context, host string) (ip netip.Addr, known bool) {
	if ip, err := netip.ParseAddr(host); err == nil {
		return ip, true
	}

	if time.Since(a.resolved[host]) > resolvePeriod {
		a.resolved[host] = time.Now()
		a.lookUp(ctx, host)
	}
	ip, known = a.settings.Addresses[host]
	return ip, known
}

func (a *Agent) lookUp(ctx context.Context, host string) {
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	found, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil || len(found) == 0 {
		return
	}

	for i := range found {
		found[i] = found[i].Unmap()
	}
	if a.settings.Addresses == nil {
		a.settings.Addresses = make(map[string]netip.Addr)
	}
	a.settings.Addresses[host] = slices.MinFunc(found, netip.Addr.Compare) // DNS may rotate them, and IPv4 sorts first
}

// probe finds out whether a machine answers at an address. One whose firewall drops the connection still answers
// ARP, and the attempt makes the kernel ask.
func probe(ctx context.Context, p inventory.Probe) *inventory.Probe {
	dialer := net.Dialer{Timeout: probeTime}
	conn, err := dialer.DialContext(ctx, "tcp", netip.AddrPortFrom(p.IP, vip.Port).String())
	if err == nil {
		conn.Close()
	}

	table, _ := os.ReadFile("/proc/net/arp") // without it, the connection decides
	p.Answered = err == nil || errors.Is(err, syscall.ECONNREFUSED) || hasNeighbor(string(table), p)
	return &p
}

// hasNeighbor reports whether the text of /proc/net/arp has a machine at the address of a probe. An entry that leads to
// a node does not count, because it outlives that node's time as the holder.
func hasNeighbor(table string, p inventory.Probe) bool {
	const address, flags, hardware, incomplete = 0, 2, 3, "0x0"
	neighbors := make(map[string]string)
	for line := range strings.Lines(table) {
		if fields := strings.Fields(line); len(fields) > hardware && fields[flags] != incomplete {
			neighbors[fields[address]] = fields[hardware]
		}
	}

	found, exists := neighbors[p.IP.String()]
	return exists && !slices.ContainsFunc(p.Nodes, func(node netip.Addr) bool { return neighbors[node.String()] == found })
}
