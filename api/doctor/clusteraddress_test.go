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
	reaches, waits, cutOff, deceived := ready, ready, ready, ready
	reaches.Tried = client.AddressTries{Tries: true, Reaches: true}
	waits.Tried = client.AddressTries{Tries: true, Failure: "nothing answers"}
	cutOff.Tried = client.AddressTries{Tries: true, Failure: "nothing answers", Outage: true}
	deceived.Tried = client.AddressTries{Tries: true, Failure: "a foreign machine answers", Outage: true, Foreign: true}

	for name, c := range map[string]struct {
		balancers []client.Balancer
		want      []string
	}{
		"healthy":                          {[]client.Balancer{remote, holder, ready}, nil},
		"the holder's node restarts":       {[]client.Balancer{silent, ready}, nil},
		"a move":                           {[]client.Balancer{holder, waits, reaches}, nil},
		"a firewall":                       {[]client.Balancer{holder, cutOff, waits}, []string{"the cluster's address does not work"}},
		"one node's firewall":              {[]client.Balancer{holder, cutOff, reaches}, []string{"the cluster's address does not work from each machine"}},
		"a foreign cluster":                {[]client.Balancer{holder, reaches, deceived}, []string{"a foreign machine answers at the cluster's address"}},
		"the silent node does not hold it": {[]client.Balancer{silent, cutOff}, []string{"the cluster's address does not work"}},
		"no holder explains the outage":    {[]client.Balancer{cutOff, cutOff}, []string{"no node holds the cluster's address"}},
		"two holders":                      {[]client.Balancer{holder, holder}, []string{"several nodes hold the cluster's address"}},
		"no successor":                     {[]client.Balancer{broken, silent}, []string{"no node holds the cluster's address", "node m1 could not take over the cluster's address"}},
	} {
		e := &Evidence{Nodes: client.NodesReply{Nodes: []client.Node{{Name: "m1"}, {Name: "m2"}, {Name: "m3"}}}}
		e.withBalancers(c.balancers...)

		if titles, _ := addressFindings(e); !slices.Equal(titles, c.want) {
			t.Errorf("%s: found %q, want %q", name, titles, c.want)
		}
	}
}

func addressFindings(e *Evidence) (titles []string, text string) {
	for _, f := range Judge(e) {
		if f.Check == "cluster-address" {
			titles, text = append(titles, f.Title), text+f.What
		}
	}
	return titles, text
}

func TestSilentNodeDoesNotHoldTheAddressForever(t *testing.T) {
	long := client.Observation{Name: "holder of the cluster's address", Value: "silent", Age: uint64(silentHolding.Microseconds())}
	for _, reached := range []bool{false, true} {
		e := &Evidence{Watch: &client.WatchReply{Observations: []client.Observation{long}}}
		e.withBalancers(client.Balancer{}, client.Balancer{Reports: true, Tried: client.AddressTries{Tries: reached, Reaches: reached}})
		if titles, _ := addressFindings(e); slices.Contains(titles, "no node holds the cluster's address") == reached {
			t.Errorf("reached: %v; found %q", reached, titles)
		}
	}
}

func TestFailedTryNamesItsMachine(t *testing.T) {
	e := &Evidence{AddressTry: &AddressTry{Machine: "laptop", Failure: "nothing answers"}}
	e.withBalancers(client.Balancer{Reports: true, Holds: true}, client.Balancer{Reports: true, Tried: client.AddressTries{Tries: true, Failure: "refused", Outage: true}})

	const want = "the cluster's address 10.0.0.50 does not work: from node other1, refused; from this machine (laptop), nothing answers"
	if _, text := addressFindings(e); text != want {
		t.Errorf("found %q", text)
	}
}
