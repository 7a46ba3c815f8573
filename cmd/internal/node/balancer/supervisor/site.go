package supervisor

import (
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"

	"github.com/localsnap/localsnap/cmd/internal/node/balancer"
	"github.com/localsnap/localsnap/internal/vip"
)

// A site is the place of the address on this machine.
type site struct {
	ip     netip.Addr
	device string
	index  int          // of the device; a device that is created again gets another one
	subnet netip.Prefix // the node's own address, with the length of its subnet
}

var deviceName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]*$`)

// locate checks a request against the machine's network.
func locate(r balancer.Request) (site, error) {
	device, subnet, err := balancer.Locate(r.Self)
	_, present, absent := balancer.Locate(r.IP)
	switch {
	case err != nil:
		return site{}, err
	case !deviceName.MatchString(device.Name):
		return site{}, fmt.Errorf("keepalived cannot use the interface %q: rename it", device.Name)
	case !vip.OnSubnet(subnet, r.IP):
		return site{}, fmt.Errorf("%s is not on the subnet of %s", r.IP, subnet)
	case absent == nil:
		return site{}, fmt.Errorf("the machine already has the address %s for another purpose: remove it there, or choose another one", present)
	}
	return site{r.IP, device.Name, device.Index, subnet}, nil
}

// exists reports whether the same device still has its name, and the node's address with its prefix.
func (s site) exists() bool {
	device, err := net.InterfaceByIndex(s.index)
	if err != nil || device.Name != s.device {
		return false
	}

	addresses, _ := device.Addrs() // the device may have gone since
	return slices.ContainsFunc(addresses, func(a net.Addr) bool { return a.String() == s.subnet.String() })
}

// peers returns the other servers' addresses on the subnet.
func (s site) peers(r balancer.Request) (peers []netip.Addr) {
	for _, server := range r.Servers {
		if ip := server.Address.Addr(); ip != r.Self && vip.OnSubnet(s.subnet, ip) {
			peers = append(peers, ip)
		}
	}
	return peers
}
