package client

import "context"

// GroupFile moves a volume to a group of its owner, or out of its group. A group has up to 64 members,
// which share one schedule. Schedules and backups snapshot them at one point in time.
func (c *Client) GroupFile(ctx context.Context, r GroupFileRequest) error {
	return c.do(ctx, "GroupFile", r, new(Reply))
}

// GetGroups returns a page of the volumes that are in groups, sorted by owner and group.
func (c *Client) GetGroups(ctx context.Context, r GroupsRequest) (FilesReply, error) {
	return get[FilesReply](ctx, c, "GetGroups", r)
}

// SnapshotGroup is [Client.CreateSnapshots] for the members of a group, except those that are
// incomplete or on standby.
func (c *Client) SnapshotGroup(ctx context.Context, r SnapshotGroupRequest) (SnapshotsReply, error) {
	return get[SnapshotsReply](ctx, c, "SnapshotGroup", r)
}

// RecoverGroup rolls all members of a group back to snapshots of one point in time, or none of them.
func (c *Client) RecoverGroup(ctx context.Context, r RecoverGroupRequest) (RecoverGroupReply, error) {
	return get[RecoverGroupReply](ctx, c, "RecoverGroup", r)
}

// GroupFileRequest is the request of [Client.GroupFile].
type GroupFileRequest struct {
	User  string
	File  string
	Group string // empty removes the volume from its group
}

// GroupsRequest is the request of [Client.GetGroups]. Administrators see the groups of all users.
type GroupsRequest struct {
	User string
	File string // selects the group of this volume
	Page
}

// SnapshotGroupRequest is the request of [Client.SnapshotGroup].
type SnapshotGroupRequest struct {
	User   string
	File   string // any member
	Name   string
	MadeBy Maker // ByUser or ByBackup
}

// RecoverGroupRequest is the request of [Client.RecoverGroup].
type RecoverGroupRequest struct {
	User string
	File string // any member
	Name string
	Undo *uint64 // see RecoverRequest
}

// RecoverGroupReply is the reply of [Client.RecoverGroup].
type RecoverGroupReply struct {
	Reply
	Undo string `json:",omitempty"` // name of the snapshots that hold the previous content
}
