package actions

import (
	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/chunkserver/inventory"
	"github.com/localsnap/localsnap/fsm"
	"github.com/localsnap/localsnap/internal/vip"
)

func setAddress(p *params) operation {
	text := p.required("Address")
	ip, err := vip.ParseIP(text)
	if err != nil && text != "" {
		p.fail("parameter Address: %v", err)
	}

	c := fsm.SetAddress{IP: ip, Hosts: p.optionalList("Host")}
	if refusal := c.Check(); err == nil && refusal != nil {
		p.fail("%v", refusal)
	}
	return start(inventory.Job{Kind: inventory.SetAddress, IP: c.IP, Hosts: c.Hosts})
}

func removeAddress(p *params) operation { return just(fsm.SetAddress{Undo: p.flag("Undo")}) }

func probeAddress(_ Metadata, s *fsm.State, _ *params) string {
	_, remembered := s.RemovedAddress()
	return fingerprint(s.Address().Version) + fingerprint(remembered)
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

// removedAddress returns the address that a restore has removed, or nil.
func removedAddress(s *fsm.State) *client.RemovedAddress {
	a, found := s.RemovedAddress()
	if !found {
		return nil
	}

	rendered := &client.RemovedAddress{Address: a.IP.String(), Hosts: a.Hosts}
	for _, c := range a.Clients {
		rendered.Clients = append(rendered.Clients, client.PlainClient{Client: vip.ClientText(c.Network), For: c.User, Admin: c.Admin})
	}
	return rendered
}
