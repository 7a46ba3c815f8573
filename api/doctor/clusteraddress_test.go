package doctor

import (
	"fmt"
	"slices"
	"testing"

	"github.com/localsnap/localsnap/api/client"
)

// withBalancers gives the cluster an address, and the balancers the names of its nodes.
func (e *Evidence) withBalancers(balancers ...client.Balancer) {
	for i := range balancers {
		balancers[i].Name = fmt.Sprint("other", i)
		if i < len(e.Nodes.Nodes) {
			balancers[i].Name = e.Nodes.Nodes[i].Name
		}
	}
	e.Nodes.Address = &client.ClusterAddress{Address: "10.0.0.50", Nodes: balancers}
}

func TestClusterAddress(t *testing.T) {
	holder, ready, silent := client.Balancer{Reports: true, Holds: true}, client.Balancer{Reports: true}, client.Balancer{}
	broken, remote := client.Balancer{Reports: true, Fault: "x"}, client.Balancer{Reports: true, Fault: "x", OffSubnet: true}

	for name, c := range map[string]struct {
		balancers []client.Balancer
		want      []string
	}{
		"healthy":                    {[]client.Balancer{remote, holder, ready}, nil},
		"the holder's node restarts": {[]client.Balancer{silent, ready}, nil},
		"two holders":                {[]client.Balancer{holder, holder}, []string{"several nodes hold the cluster's address"}},
		"no successor":               {[]client.Balancer{broken, silent}, []string{"no node holds the cluster's address", "node m1 could not take over the cluster's address"}},
	} {
		e := &Evidence{Nodes: client.NodesReply{Nodes: []client.Node{{Name: "m1"}, {Name: "m2"}, {Name: "m3"}}}}
		e.withBalancers(c.balancers...)

		var titles []string
		for _, f := range Judge(e) {
			if f.Check == "cluster-address" {
				titles = append(titles, f.Title)
			}
		}
		if !slices.Equal(titles, c.want) {
			t.Errorf("%s: found %q, want %q", name, titles, c.want)
		}
	}
}
