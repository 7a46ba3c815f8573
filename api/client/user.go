package client

import "context"

// DisableUser makes the API and the gateways refuse all tokens, login links and certificates of a user, and end
// their connections. It deletes nothing, and pauses the expiry of the user's clones. Only administrators may call it.
func (c *Client) DisableUser(ctx context.Context, r UserRequest) error {
	return c.do(ctx, "DisableUser", r, new(Reply))
}

// EnableUser undoes [Client.DisableUser], so the user's old credentials work again. Only administrators may call it.
func (c *Client) EnableUser(ctx context.Context, r UserRequest) error {
	return c.do(ctx, "EnableUser", r, new(Reply))
}

// CheckDisableUser returns the effects that [Client.DisableUser] would have, or its error. Only administrators
// may call it.
func (c *Client) CheckDisableUser(ctx context.Context, r UserRequest) (CheckDisableUserReply, error) {
	return get[CheckDisableUserReply](ctx, c, "CheckDisableUser", r)
}

// UserRequest names the user to disable or enable.
type UserRequest struct {
	For string `since:"12"`
}

// CheckDisableUserReply is the reply of [Client.CheckDisableUser].
type CheckDisableUserReply struct {
	Reply
	Disks []UserDisk // the disks and NBD clients that use the user's volumes or credentials
	Gaps  []string   `json:",omitempty"` // each describes a way in which the user could still connect
}

// A UserDisk is a disk or an NBD client that uses a volume or a credential of a user.
type UserDisk struct {
	File     string     // path of the volume
	Snapshot string     `json:",omitempty"` // name of the snapshot; empty for the volume itself
	Machine  string     `json:",omitempty"` // empty for an NBD client without a reservation
	Effect   DiskEffect // what happens to it
}

// DiskEffect is the effect on a disk of disabling a user.
type DiskEffect string

// The effects on a disk.
const (
	DiskStops        DiskEffect = "stops"
	DiskContinues    DiskEffect = "continues"    // it needs no credential of the user, as on a joined machine
	DiskDisconnected DiskEffect = "disconnected" // it can connect again only if it needs no such credential
)

// ListUsers returns the users that own something, have a token or a quota, or are disabled. Only administrators
// may call it, and managers, who see only their tenants.
func (c *Client) ListUsers(ctx context.Context, r ListUsersRequest) (UsersReply, error) {
	return get[UsersReply](ctx, c, "ListUsers", r)
}

// ListUsersRequest is the request of [Client.ListUsers]. It has no parameters.
type ListUsersRequest struct{}

// UsersReply is the reply of [Client.ListUsers].
type UsersReply struct {
	Reply
	Users []UserSummary // the users, sorted by name
}

// A UserSummary counts the objects of a user.
type UserSummary struct {
	Name     string // the user's name
	Volumes  int    // outside /RecycleBin
	Tokens   int    // valid ones, including unused login links
	Disabled bool   // its credentials are refused; see Client.DisableUser
}
