package netpath

import (
	"net/netip"
	"strings"
	"testing"
)

// machine returns the routing of interfaces such as "eth0 10.0.0.1/24". The first one that matches gets a packet, or
// else the very first.
func machine(interfaces ...string) routing {
	var r routing
	for _, text := range interfaces {
		words := strings.Fields(text)
		i := networkInterface{name: words[0]}
		for _, prefix := range words[1:] {
			i.prefixes = append(i.prefixes, netip.MustParsePrefix(prefix))
		}
		r.interfaces = append(r.interfaces, i)
	}
	r.source = func(to netip.Addr) netip.Addr {
		for _, i := range r.interfaces {
			if i.inSubnet(to) {
				return i.prefixes[0].Addr()
			}
		}
		return r.interfaces[0].prefixes[0].Addr()
	}
	return r
}

func addressesIn(text string) (n nodeAddresses) {
	words := strings.Fields(text)
	n.main = netip.MustParseAddr(words[0])
	for _, word := range words[1:] {
		n.storage = append(n.storage, netip.MustParseAddr(word))
	}
	return n
}

func TestSharedInterface(t *testing.T) {
	const lan = "eth0 10.0.0.1/24"
	for name, c := range map[string]struct {
		routing     routing
		own, peer   string
		alone, want string // without and with the peer
	}{
		"two networks":          {machine(lan, "eth1 10.1.0.1/24"), "10.0.0.1 10.1.0.1", "10.0.0.2 10.1.0.2", "", ""},
		"one subnet":            {machine(lan, "eth1 10.0.0.11/24"), "10.0.0.1 10.0.0.11", "10.0.0.2 10.0.0.12", "eth0", "eth0"},
		"the other card wins":   {machine("eth1 10.0.0.11/24", lan), "10.0.0.1 10.0.0.11", "10.0.0.2 10.0.0.12", "eth0", "eth1"},
		"one card":              {machine(lan + " 10.1.0.1/24"), "10.0.0.1 10.1.0.1", "10.0.0.2 10.1.0.2", "eth0", "eth0"},
		"a mesh":                {machine(lan, "eth1 10.1.2.1/24"), "10.0.0.1 10.1.2.1", "10.0.0.2 10.2.3.2 10.1.2.2", "", ""},
		"a link that is down":   {machine(lan), "10.0.0.1 10.1.0.1", "10.0.0.2 10.1.0.2", "", ""},
		"a more specific route": {machine("eth1 10.0.0.10/31", lan), "10.0.0.1 10.0.0.10", "10.0.0.2 10.0.0.11", "eth0", ""},
	} {
		own := addressesIn(c.own)
		alone, got := c.routing.sharedInterface(own, nil), c.routing.sharedInterface(own, []nodeAddresses{addressesIn(c.peer)})
		if alone != c.alone || got != c.want {
			t.Errorf("%s: got %q alone and %q with a peer, want %q and %q", name, alone, got, c.alone, c.want)
		}
	}
}

func TestKernelSource(t *testing.T) {
	if got := kernelSource(loopback(2)); !got.IsLoopback() {
		t.Errorf("packets to a loopback address come from %v", got)
	}
}
