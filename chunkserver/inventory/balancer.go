package inventory

import "net/netip"

// Balancer is what a node with a metadata server reports about its part in the cluster's address.
type Balancer struct {
	Unfit   string         `json:",omitempty"` // why it can serve no address, and the next step
	Subnet  netip.Prefix   `json:",omitzero"`  // its main address, with the length of that subnet
	Storage []netip.Prefix `json:",omitempty"` // likewise for its storage addresses

	Serves  netip.Addr   `json:",omitzero"`  // the address for which its keepalived runs, also just after a removal
	Holds   bool         `json:",omitempty"` // its machine has the cluster's address
	Moving  bool         `json:",omitempty"` // it is passing the address on
	Fault   string       `json:",omitempty"` // why it could not take over; empty if it is ready
	Version uint64       `json:",omitempty"` // of the setting that it has applied completely
	Peers   []netip.Addr `json:",omitempty"` // that receive its VRRP advertisements

	// Offers has the hashes of its new tokens for clients of the plain port, until a plan confirms them.
	Offers map[netip.Prefix]string `json:",omitempty"`
	Probed Probe                   `json:",omitzero"` // the latest one that it has finished

	Tried AddressTries `json:",omitzero"` // zero for the holder
}

// AddressTries is the result of a node's requests through the cluster's address. client.AddressTries documents the fields.
type AddressTries struct {
	Tries, Reaches  bool   `json:",omitempty"`
	Failure         string `json:",omitempty"`
	Outage, Foreign bool   `json:",omitempty"`
}

// A Probe asks the nodes whether a machine answers at an address.
type Probe struct {
	IP       netip.Addr
	Number   int64        // distinguishes it from earlier ones
	Nodes    []netip.Addr `json:",omitempty"` // the main addresses of the nodes that may have held it before
	Answered bool         `json:",omitempty"`
}

// BalancerPlan is the cluster's address, as one node must serve it.
type BalancerPlan struct {
	Cluster string
	IP      netip.Addr
	Hosts   []string `json:",omitempty"`
	Version uint64
	Members []BalancerMember // in the order in which they take over

	// Clients has the hash of the node's valid token for each client of the plain port, or "" if it needs a new one.
	Clients map[netip.Prefix]string `json:",omitempty"`

	Yield bool `json:",omitempty"` // it is about to stop, and a peer is ready to take over
	Wait  bool `json:",omitempty"` // the holder does not advertise to it yet, so it would claim the address too
}

// BalancerMember is a metadata server.
type BalancerMember struct {
	Name    string // in its certificate
	Address string // HOST:PORT of its API
}

// AddressStatus is the leader's view of the cluster's address. client.ClusterAddress documents the fields.
type AddressStatus struct {
	IP      netip.Addr
	Hosts   []string
	Clients []PlainClient
	Nodes   []BalancerStatus
}

// PlainClient is a client of the plain port.
type PlainClient struct {
	Network netip.Prefix
	User    string
	Admin   bool
}

// BalancerStatus is the state of a node's balancer.
type BalancerStatus struct {
	Name                                       string
	Reports, OffSubnet, Holds, Moving, Current bool
	Fault                                      string
	Tried                                      AddressTries
}
