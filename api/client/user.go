package client

import "context"

// DisableUser makes the API and the gateways refuse all tokens, login links and certificates of a user, and end
// their connections. It deletes nothing, and pauses the expiry of the user's clones. Only administrators may call it.
func (c *Client) DisableUser(ctx context.Context, r UserRequest) error {
	return c.do(ctx, "DisableUser", r, new(Reply))
}

// EnableUser undoes [Client.DisableUser], so the user's old credentials work again. It also undoes [Client.DeleteUser]
// until the purge begins, but attaches no disk again. Only administrators may call it.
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

// DeleteUser disables a user and fences its disks, and returns. After the recycle time, but at least an hour, the cluster
// purges all that the user owns, and flattens other users' clones of its snapshots. The name is free once
// [Client.ListUsers] no longer has it. Only administrators and the user's manager may call it.
func (c *Client) DeleteUser(ctx context.Context, r DeleteUserRequest) error {
	return c.do(ctx, "DeleteUser", r, new(Reply))
}

// CheckDeleteUser returns the effects that [Client.DeleteUser] would have, or its error.
func (c *Client) CheckDeleteUser(ctx context.Context, r DeleteUserRequest) (CheckDeleteUserReply, error) {
	return get[CheckDeleteUserReply](ctx, c, "CheckDeleteUser", r)
}

// DeleteUserRequest names the user to delete.
type DeleteUserRequest struct {
	For string `since:"17"`
}

// CheckDeleteUserReply is the reply of [Client.CheckDeleteUser].
type CheckDeleteUserReply struct {
	Reply
	SnapshotCount int        // the number of the user's snapshots, without system snapshots
	Disks         []UserDisk // the disks and NBD clients of the user's volumes, which would all stop
	UndoTime      uint64     // the seconds for which an administrator could undo the deletion
}

// A DelayedPurge is a deleted user whose purge waits.
type DelayedPurge struct {
	User     string // the deleted user
	Obstacle string // why its purge waits
}

// DeletionStage says how far the deletion of a user has come.
type DeletionStage string

// The stages of a deletion.
const (
	DeletionPending DeletionStage = "pending" // the volumes still exist, and an administrator can undo the deletion
	DeletionPurging DeletionStage = "purging" // the deletion is final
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

	Deletion DeletionStage `json:",omitempty"` // set while the user is being deleted
	PurgeAt  uint64        `json:",omitempty"` // when a pending deletion becomes final, in microseconds since the Unix epoch
	Obstacle string        `json:",omitempty"` // why the purge waits, if it does
}
