package balancer

import (
	"fmt"
	"net"
	"net/netip"
)

// Locate returns the interface of this machine that has ip, and ip with the length of its subnet.
func Locate(ip netip.Addr) (device net.Interface, subnet netip.Prefix, err error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return device, subnet, err
	}

	for _, i := range interfaces {
		addresses, _ := i.Addrs() // the interface may have gone since
		if subnet, found := find(addresses, ip); found {
			return i, subnet, nil
		}
	}
	return device, subnet, fmt.Errorf("no interface of the machine has the address %s", ip)
}

// Holds reports whether this machine has ip as a single address, which is how keepalived adds it.
func Holds(ip netip.Addr) bool {
	addresses, _ := net.InterfaceAddrs() // each caller asks again within a second
	subnet, found := find(addresses, ip)
	return found && subnet.IsSingleIP()
}

func find(addresses []net.Addr, ip netip.Addr) (netip.Prefix, bool) {
	for _, a := range addresses {
		if subnet, err := netip.ParsePrefix(a.String()); err == nil && subnet.Addr() == ip {
			return subnet, true
		}
	}
	return netip.Prefix{}, false
}
