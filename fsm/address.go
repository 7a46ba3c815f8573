package fsm

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"github.com/localsnap/localsnap/internal/vip"
)

// Address is the setting of the cluster's address, at which the nodes with a metadata server run a load balancer.
type Address struct {
	IP      netip.Addr    `json:",omitzero"`  // invalid if the cluster has no address
	Hosts   []string      `json:",omitempty"` // its DNS names
	Clients []PlainClient `json:",omitempty"` // sorted by network

	// Version counts the operator's changes, so that a node can report which of them it has applied.
	Version uint64
}

// A PlainClient may use the plain port. Each node's balancer adds a token of its own to the client's requests.
type PlainClient struct {
	Network netip.Prefix
	User    string
	Admin   bool                 `json:",omitempty"`
	Tokens  map[string]TokenHash `json:",omitempty"` // by node; an administrator may have revoked one since
}

// ActsForAll reports whether the client can access the volumes of all users.
func (c PlainClient) ActsForAll() bool { return c.Admin || c.User == Root }

var keyAddress = []byte("address")

// Address returns the setting of the cluster's address.
func (s *State) Address() Address {
	a, _ := lookUp[Address](s.bucket(bucketMeta), keyAddress)
	a.Clients = slices.Clone(a.Clients) // commands change them, and the record may be cached
	return a
}

func (s *State) putAddress(a Address) { putMeta(s, keyAddress, a) }

func (a Address) findClient(network netip.Prefix) (i int, found bool) {
	return slices.BinarySearchFunc(a.Clients, network, func(c PlainClient, n netip.Prefix) int { return c.Network.Compare(n) })
}

// ClientsByToken names the client of each token that a node has registered.
func (a Address) ClientsByToken() map[TokenHash]string {
	names := make(map[TokenHash]string)
	for _, client := range a.Clients {
		for _, hash := range client.Tokens {
			names[hash] = vip.ClientText(client.Network)
		}
	}
	return names
}

// SetAddress sets the cluster's address and its names. Without IP, it removes the address and its clients.
// The leader checks that the nodes can serve the address before it proposes the command.
type SetAddress struct {
	IP    netip.Addr `json:",omitzero"`
	Hosts []string   `json:",omitempty"`

	// Undo marks the removal of an address that has never worked. [State.RemovedAddress] then returns its earlier result.
	Undo bool `json:",omitempty" since:"18,drop"`
}

// Check returns the error with which every state refuses to set the address.
func (c SetAddress) Check() error {
	if err := vip.CheckIP(c.IP); err != nil {
		return refuse(InvalidArgument, "%v", err)
	}
	if len(c.Hosts) > vip.MaxHosts {
		return refuse(InvalidArgument, "the address has %d names; the limit is %d", len(c.Hosts), vip.MaxHosts)
	}
	for _, host := range c.Hosts {
		if err := vip.CheckHost(host); err != nil {
			return refuse(InvalidArgument, "%v", err)
		}
	}
	return nil
}

func (c SetAddress) apply(s *State) (any, error) {
	if !c.IP.IsValid() {
		s.dropAddress()
		if !c.Undo {
			s.forgetRemovedAddress()
		}
		return nil, nil
	}
	if err := c.Check(); err != nil {
		return nil, err
	}

	a := s.Address()
	if a.IP == c.IP && slices.Equal(a.Hosts, c.Hosts) {
		return nil, nil
	}

	a.IP, a.Hosts = c.IP, c.Hosts
	a.Version++
	s.putAddress(a)
	return nil, nil
}

// dropAddress removes the address, its clients and their tokens.
func (s *State) dropAddress() {
	a := s.Address()
	if !a.IP.IsValid() {
		return
	}

	for _, client := range a.Clients {
		s.revokeTokensOf(client)
	}
	s.putAddress(Address{Version: a.Version + 1})
}

func (s *State) revokeTokensOf(client PlainClient) {
	for _, node := range slices.Sorted(maps.Keys(client.Tokens)) {
		remove(s, Token{Hash: client.Tokens[node]})
	}
}

// AllowClient opens the plain port to a client or, without For, closes it. If the client had other rights, its
// tokens end at once.
type AllowClient struct {
	Network netip.Prefix
	For     string `json:",omitempty"` // the user as which the client acts
	Admin   bool   `json:",omitempty"`
}

func (c AllowClient) apply(s *State) (any, error) {
	a := s.Address()
	if err := cmp.Or(c.check(a), s.checkNotDeleted(c.For)); err != nil {
		return nil, err
	}

	i, found := a.findClient(c.Network)
	if found {
		old := a.Clients[i]
		if old.User == c.For && old.Admin == c.Admin {
			return nil, nil
		}
		s.revokeTokensOf(old)
		a.Clients = slices.Delete(a.Clients, i, i+1)
	}

	if c.For != "" {
		a.Clients = slices.Insert(a.Clients, i, PlainClient{Network: c.Network, User: c.For, Admin: c.Admin})
	}
	a.Version++
	s.putAddress(a)
	return nil, nil
}

func (c AllowClient) check(a Address) error {
	if err := vip.CheckClient(c.Network); err != nil {
		return refuse(InvalidArgument, "%v", err)
	}

	_, found := a.findClient(c.Network)
	switch {
	case !a.IP.IsValid():
		return refuse(BadStatus, "the cluster has no address: set one with localsnap cluster address set")
	case c.For == "" && !found:
		return refuse(NotExist, "%s is not among the allowed clients, so nothing was changed: see localsnap cluster address show", vip.ClientText(c.Network))
	case c.For == "":
		return nil
	case !found && len(a.Clients) >= vip.MaxClients:
		return refuse(BadStatus, "the plain port has %d clients, which is the limit: allow a network in place of its machines", vip.MaxClients)
	}
	return checkUser(c.For)
}

// RecordClientTokens registers the tokens that a node has created for clients of the plain port, in place of its
// earlier ones. It also revokes the tokens of the nodes that no longer have a metadata server.
type RecordClientTokens struct {
	Node    string
	Hashes  map[netip.Prefix]TokenHash `json:",omitempty"` // by client; one that is no longer allowed is skipped
	Members []string                   // the nodes with a metadata server
	Time    uint64                     // microseconds since the epoch
}

// Changes reports whether c would change the state.
func (c RecordClientTokens) Changes(s *State) bool {
	return slices.ContainsFunc(s.Address().Clients, func(client PlainClient) bool {
		return c.registers(s, client) || len(c.departed(client)) > 0
	})
}

// registers reports whether c has a new token for a client. A repeat must not bring back a revoked one.
func (c RecordClientTokens) registers(s *State, client PlainClient) bool {
	hash, offered := c.Hashes[client.Network]
	if !offered || hash == client.Tokens[c.Node] || s.KnowsSecret(hash) {
		return false
	}
	return slices.Contains(c.Members, c.Node) && s.count(byHash, "") < maxTokens
}

// departed returns the former members that still have a token for a client.
func (c RecordClientTokens) departed(client PlainClient) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(client.Tokens)), func(node string) bool { return slices.Contains(c.Members, node) })
}

// plainTokenName marks the tokens of the plain port in a list of tokens.
const plainTokenName = "plain-port"

func (c RecordClientTokens) apply(s *State) (any, error) {
	if !c.Changes(s) {
		return nil, nil
	}

	a := s.Address()
	for i, client := range a.Clients {
		tokens := make(map[string]TokenHash)
		maps.Copy(tokens, client.Tokens)
		for _, node := range c.departed(client) {
			remove(s, Token{Hash: tokens[node]})
			delete(tokens, node)
		}

		if c.registers(s, client) {
			if old, exists := tokens[c.Node]; exists {
				remove(s, Token{Hash: old})
			}
			tokens[c.Node] = c.Hashes[client.Network]
			s.next(counterToken)
			put(s, Token{Hash: tokens[c.Node], User: client.User, Admin: client.Admin, Name: plainTokenName, Time: c.Time})
		}
		a.Clients[i].Tokens = tokens
	}
	s.putAddress(a)
	return nil, nil
}
