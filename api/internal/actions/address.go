package actions

import (
	"net/netip"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/vip"
)

func setAddress(p *params) operation {
	text := p.required("Address")
	ip, err := netip.ParseAddr(text)
	if err != nil && text != "" {
		p.fail("parameter Address: %.80q is not an IPv4 address such as 10.0.0.50", text)
	}

	c := fsm.SetAddress{IP: ip, Hosts: p.optionalList("Host")}
	if refusal := c.Check(); err == nil && refusal != nil {
		p.fail("%v", refusal)
	}
	return start(inventory.Job{Kind: inventory.SetAddress, IP: c.IP, Hosts: c.Hosts})
}

func removeAddress(*params) operation { return just(fsm.SetAddress{}) }

func allowClient(p *params) operation {
	c := fsm.AllowClient{Network: p.plainClient(), For: p.required("For"), Admin: p.flag("Admin")}
	return namingUser(fsm.Token{User: c.For}, just(c))
}

func denyClient(p *params) operation { return just(fsm.AllowClient{Network: p.plainClient()}) }

// plainClient returns the required client of the plain port.
func (p *params) plainClient() netip.Prefix {
	text := p.required("Client")
	network, err := vip.ParseClient(text)
	if err != nil && text != "" {
		p.fail("parameter Client: %v", err)
	}
	return network
}

func probeAddress(_ Metadata, s *fsm.State, _ *params) string {
	return fingerprint(s.Address().Version)
}

func renderAddress(a *inventory.AddressStatus) *client.ClusterAddress {
	if a == nil {
		return nil
	}

	rendered := &client.ClusterAddress{Address: a.IP.String(), Hosts: a.Hosts, Nodes: []client.Balancer{}}
	for _, c := range a.Clients {
		rendered.Clients = append(rendered.Clients, client.PlainClient{Client: vip.ClientText(c.Network), For: c.User, Admin: c.Admin})
	}
	for _, n := range a.Nodes {
		rendered.Nodes = append(rendered.Nodes, client.Balancer{
			Name: n.Name, Reports: n.Reports, OffSubnet: n.OffSubnet, Holds: n.Holds, Moving: n.Moving, Current: n.Current,
			Fault: n.Fault, Tried: client.AddressTries(n.Tried),
		})
	}
	return rendered
}
