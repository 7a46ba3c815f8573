package client

import "context"

// SetAddress gives the cluster an address, at which its nodes run a load balancer. It returns before they serve it:
// [Client.ListNodes] shows their progress. Only administrators may call it.
func (c *Client) SetAddress(ctx context.Context, r SetAddressRequest) error {
	return c.do(ctx, "SetAddress", r, new(Reply))
}

// RemoveAddress removes the cluster's address and its allowed clients. Only administrators may call it.
func (c *Client) RemoveAddress(ctx context.Context, r RemoveAddressRequest) error {
	return c.do(ctx, "RemoveAddress", r, new(Reply))
}

// AllowClient lets a machine call Curve's actions without credentials, at the plain port of the cluster's address.
// Only administrators may call it.
func (c *Client) AllowClient(ctx context.Context, r AllowClientRequest) error {
	return c.do(ctx, "AllowClient", r, new(Reply))
}

// DenyClient undoes [Client.AllowClient], and revokes that client's tokens. It fails if a wider entry would then give the
// client other rights. [Client.Warn] receives the entries that still admit it. Only administrators may call it.
func (c *Client) DenyClient(ctx context.Context, r DenyClientRequest) error {
	return c.doAndWarn(ctx, "DenyClient", r)
}

// SetAddressRequest is the request of [Client.SetAddress].
type SetAddressRequest struct {
	Address string   // a free IPv4 address on the nodes' subnet
	Host    []string // DNS names for its certificate and its plain port; they replace the earlier ones
}

// RemoveAddressRequest is the request of [Client.RemoveAddress].
type RemoveAddressRequest struct {
	Undo bool // it takes back a SetAddress that has not worked, so [NodesReply.RemovedAddress] returns
}

// AllowClientRequest is the request of [Client.AllowClient].
type AllowClientRequest struct {
	Client string // an IPv4 address, or a network such as 10.0.1.0/28
	For    string // the user as which it acts
	Admin  bool   // it may act for any user; required for root
}

// DenyClientRequest is the request of [Client.DenyClient].
type DenyClientRequest struct {
	Client string // as it was allowed
}

// ClusterAddress is the address at which the nodes run a load balancer.
type ClusterAddress struct {
	Address string        // the IP address
	Hosts   []string      `json:",omitempty"` // its DNS names
	Clients []PlainClient `json:",omitempty"` // the clients that may use the plain port
	Nodes   []Balancer    // those with a metadata server, and any other that holds the address
}

// Holders returns the names of the nodes that report that they hold the address. There should be one.
func (a *ClusterAddress) Holders() (names []string) {
	for _, n := range a.Nodes {
		if n.Holds {
			names = append(names, n.Name)
		}
	}
	return names
}

// RemovedAddress is the setting of the cluster's address that a restore of the metadata has removed.
type RemovedAddress struct {
	Address string        // the IP address
	Hosts   []string      `json:",omitempty"` // its DNS names
	Clients []PlainClient `json:",omitempty"` // the clients that the restored metadata had allowed
}

// PlainClient is a client of the plain port. Its fields are as in [AllowClientRequest].
type PlainClient struct {
	Client, For string // the client's address, and the user for which it acts
	Admin       bool   `json:",omitempty"` // it may act for any user
}

// Balancer is a node's part in the cluster's address.
type Balancer struct {
	Name      string // the node's name
	Reports   bool   // the node reports its part; otherwise only Name is known
	OffSubnet bool   `json:",omitempty"` // it is on another subnet, so it never holds the address
	Holds     bool   `json:",omitempty"` // it holds the address
	Moving    bool   `json:",omitempty"` // it holds the address, and ignores new connections until it has passed it on
	Current   bool   `json:",omitempty"` // it has applied the latest setting
	Fault     string `json:",omitempty"` // why it could not take over

	Tried AddressTries `json:",omitzero"` // the result of its requests through the address
}

// AddressTries is the result of the requests that a node sends through the cluster's address, every ten seconds.
type AddressTries struct {
	Tries   bool   `json:",omitempty"` // false for the holder, and for a node on another subnet
	Reaches bool   `json:",omitempty"` // its latest request has passed
	Failure string `json:",omitempty"` // why a request has failed; empty once ten have passed in a row
	Outage  bool   `json:",omitempty"` // no move of the address explains the failures
	Foreign bool   `json:",omitempty"` // a machine that is not of this cluster has answered
}

// Ready reports whether the node could serve the address.
func (b Balancer) Ready() bool { return b.Reports && !b.OffSubnet && b.Fault == "" }
