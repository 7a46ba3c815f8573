package client

import "context"

// ShareSnapshot lets further users list and clone a snapshot. An owner's token needs the right to data.
func (c *Client) ShareSnapshot(ctx context.Context, r ShareSnapshotRequest) error {
	return c.do(ctx, "ShareSnapshot", r, new(Reply))
}

// ShareSnapshotRequest selects a snapshot as [HoldSnapshotRequest] does. It needs either With or All.
type ShareSnapshotRequest struct {
	User string
	File string
	Name string
	UUID string
	With []string // a snapshot can be shared with up to 256 named users
	All  bool     `query:"omitzero"`

	// If either is set, later images inherit only those guests that are in Heirs. See [Snapshot].
	LimitsHeirs bool `query:"omitzero"`
	Heirs       []string
}

// UnshareSnapshot ends a share. The existing clones keep their data.
func (c *Client) UnshareSnapshot(ctx context.Context, r UnshareSnapshotRequest) error {
	return c.do(ctx, "UnshareSnapshot", r, new(Reply))
}

// UnshareSnapshotRequest selects a snapshot as [HoldSnapshotRequest] does.
type UnshareSnapshotRequest struct {
	User string
	File string
	Name string
	UUID string
	With []string // the users that lose the share; empty for all
}

// ListShares returns a page of the snapshots that are shared by or with a user. Root sees all shared snapshots.
func (c *Client) ListShares(ctx context.Context, r ListSharesRequest) (SnapshotsReply, error) {
	return get[SnapshotsReply](ctx, c, "ListShares", r)
}

// ListSharesRequest is the request of [Client.ListShares].
type ListSharesRequest struct {
	User string
	Page
}

// Shared reports whether other users than its owner can clone the snapshot.
func (s Snapshot) Shared() bool { return s.SharedWithAll || len(s.SharedWith) > 0 }

// GuestClones counts the unflattened clones that other users have created through shares. Only root's lists
// contain them. Each one blocks the deletion of its parent volume.
type GuestClones struct {
	Live int // the number of those outside /RecycleBin
	// Deleted counts those in /RecycleBin. If there are any, deleting their snapshot hides it, and destroys no clone.
	Deleted int
}

// Total returns the number of live and deleted clones.
func (g GuestClones) Total() int { return g.Live + g.Deleted }
