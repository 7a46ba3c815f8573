package client

import "context"

// CreateJoinToken registers a token with which one machine can obtain its certificate. Only
// administrators may call it.
func (c *Client) CreateJoinToken(ctx context.Context, r CreateJoinTokenRequest) error {
	return c.doAndWarn(ctx, "CreateJoinToken", r)
}

// ListMachines returns the machines that have enrolled or have an unused join token. Only
// administrators may call it.
func (c *Client) ListMachines(ctx context.Context, r ListMachinesRequest) (MachinesReply, error) {
	return get[MachinesReply](ctx, c, "ListMachines", r)
}

// RevokeMachine revokes a machine's certificate and deletes its join tokens. For a machine that had
// only a token, a repeated request fails with [NotExist]. Only administrators may call it.
func (c *Client) RevokeMachine(ctx context.Context, r RevokeMachineRequest) error {
	return c.do(ctx, "RevokeMachine", r, &Reply{})
}

// CreateJoinTokenRequest is the request of [Client.CreateJoinToken].
type CreateJoinTokenRequest struct {
	Hash    string   // SHA-256 of the secret, in hexadecimal; see NewToken
	Name    string   // of the machine
	Roles   string   // comma-separated: server, chunkserver, gateway
	Address []string // IP addresses and DNS names; the machine listens on the first
	Seconds uint64   `query:"omitzero"` // lifetime of the token, at most a week; 0 means an hour

	// Replace makes the join retire the node of the same name, which must be dead.
	Replace bool `query:"omitzero"`
}

// ListMachinesRequest is the request of [Client.ListMachines]. It has no parameters.
type ListMachinesRequest struct{}

// RevokeMachineRequest is the request of [Client.RevokeMachine].
type RevokeMachineRequest struct {
	Name string
}

// MachinesReply is the reply of [Client.ListMachines].
type MachinesReply struct {
	Reply
	Machines []Machine // the enrolled machines and the unused join tokens
}

// Machine describes an enrolled machine or an unused join token.
type Machine struct {
	Name      string       // the machine's name
	Roles     []string     // the roles that it may run
	Addresses []string     // the addresses in its certificate
	State     MachineState // the state of its enrollment
	Expires   uint64       // of the certificate or token, in microseconds since the Unix epoch
}

// MachineState is the enrollment state of a machine.
type MachineState string

// The states of a machine.
const (
	MachineInvited  MachineState = "invited" // it has an unused join token
	MachineEnrolled MachineState = "enrolled"
	MachineExpired  MachineState = "expired" // it did not renew its certificate in time
	MachineRevoked  MachineState = "revoked"
)
