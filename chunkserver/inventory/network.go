package inventory

import (
	"net/netip"
	"slices"
)

// MaxStorageAddresses is the number of storage addresses that a node can have.
const MaxStorageAddresses = 4

// Network is what a node with storage addresses knows about its networks.
type Network struct {
	Storage  []netip.Addr
	Isolated bool          `json:",omitempty"` // it is unreachable at its main address, or was so recently
	Paths    []NetworkPath `json:",omitempty"` // to the nodes that have storage addresses and answer on any path

	SharedInterface string `json:",omitempty"` // the interface that carries both networks, if one does
}

// NetworkPath is one address of another node. client.Path documents the fields.
type NetworkPath struct {
	Node, Address          string
	State                  string
	Storage, Data, Control bool `json:",omitempty"`
}

// The states of a NetworkPath.
const (
	PathUp         = "up"
	PathFailed     = "failed"
	PathRecovering = "recovering"
)

// Peer tells a node the addresses of another one, or of itself.
type Peer struct {
	Name    string
	Address string       // see Report
	Storage []netip.Addr `json:",omitempty"`
	Unheard bool         `json:",omitempty"` // this leader has no recent report, so Storage is unknown
}

// Equal reports whether all fields are the same.
func (p Peer) Equal(o Peer) bool {
	return p.Name == o.Name && p.Address == o.Address && p.Unheard == o.Unheard && slices.Equal(p.Storage, o.Storage)
}
