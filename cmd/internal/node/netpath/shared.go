package netpath

import (
	"net"
	"net/netip"
	"slices"
)

// This file finds a storage network that is no second network, because it leaves the machine through the same
// interface as the main one. The kernel does that if both are in one subnet, even if each has its own card.

// A networkInterface is an interface of this machine, with its addresses and their subnets.
type networkInterface struct {
	name     string
	prefixes []netip.Prefix
}

func (i networkInterface) has(a netip.Addr) bool {
	return slices.ContainsFunc(i.prefixes, func(p netip.Prefix) bool { return p.Addr() == a })
}

func (i networkInterface) inSubnet(a netip.Addr) bool {
	return slices.ContainsFunc(i.prefixes, func(p netip.Prefix) bool { return p.Contains(a) })
}

// routing is what the kernel knows about the ways out of this machine.
type routing struct {
	interfaces []networkInterface             // without the loopback interface
	source     func(to netip.Addr) netip.Addr // the address from which it would send; zero without a route
}

// kernelRouting omits what it cannot read, which only suppresses a warning.
func kernelRouting() routing {
	r := routing{source: kernelSource}
	interfaces, _ := net.Interfaces()
	for _, i := range interfaces {
		if i.Flags&net.FlagLoopback != 0 {
			continue
		}
		found := networkInterface{name: i.Name}
		addresses, _ := i.Addrs()
		for _, a := range addresses {
			if prefix, err := netip.ParsePrefix(a.String()); err == nil {
				found.prefixes = append(found.prefixes, prefix)
			}
		}
		r.interfaces = append(r.interfaces, found)
	}
	return r
}

// kernelSource connects a UDP socket, which chooses the route and sends nothing.
func kernelSource(to netip.Addr) netip.Addr {
	const anyPort = 9
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, anyPort)))
	if err != nil {
		return netip.Addr{}
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
}

// holder returns the interface that has an address, or the zero value.
func (r routing) holder(a netip.Addr) networkInterface {
	if i := slices.IndexFunc(r.interfaces, func(i networkInterface) bool { return i.has(a) }); i >= 0 {
		return r.interfaces[i]
	}
	return networkInterface{}
}

// nodeAddresses are the addresses of one node.
type nodeAddresses struct {
	main    netip.Addr
	storage []netip.Addr
}

// sharedInterface returns the name of the interface through which all paths to some peer leave, or "". Without peers,
// it predicts that from the node's own addresses.
func (r routing) sharedInterface(own nodeAddresses, peers []nodeAddresses) string {
	if len(peers) == 0 {
		main := r.holder(own.main)
		apart := func(a netip.Addr) bool { return !main.inSubnet(a) }
		if slices.ContainsFunc(own.storage, apart) {
			return ""
		}
		return main.name
	}
	for _, p := range peers {
		main := r.holder(r.source(p.main))
		apart := func(a netip.Addr) bool { return r.holder(r.source(a)).name != main.name }
		// An address in none of the interface's subnets takes the default route, for example while its own link is down.
		if slices.ContainsFunc(p.storage, main.inSubnet) && !slices.ContainsFunc(p.storage, apart) {
			return main.name
		}
	}
	return ""
}

// sharedInterface returns the name of the interface that carries both of the node's networks, or "".
func (t *Table) sharedInterface() string {
	own := nodeAddresses{main: t.mainIP()}
	var peers []nodeAddresses
	t.mu.Lock()
	own.storage = t.own
	for _, p := range t.others() {
		main, err := netip.ParseAddr(p.at.Host)
		if err != nil { // a name, whose lookup could block
			continue
		}
		peer := nodeAddresses{main: main}
		for _, path := range p.paths[1:] {
			peer.storage = append(peer.storage, path.storage)
		}
		peers = append(peers, peer)
	}
	t.mu.Unlock()
	if len(own.storage) == 0 {
		return ""
	}
	return kernelRouting().sharedInterface(own, peers)
}
