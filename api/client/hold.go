package client

import "context"

// HoldSnapshot places a hold on a snapshot, or renews the hold of the same Owner.
//
// A hold protects a snapshot that is still needed, for example as the base of the next incremental
// backup. Schedules never delete a held snapshot, and DeleteSnapshot does so only with Held set. A
// hold ends when it is released or expires.
func (c *Client) HoldSnapshot(ctx context.Context, r HoldSnapshotRequest) error {
	return c.do(ctx, "HoldSnapshot", r, new(Reply))
}

// ReleaseSnapshot removes a hold. Releasing a hold that does not exist succeeds.
func (c *Client) ReleaseSnapshot(ctx context.Context, r ReleaseSnapshotRequest) error {
	return c.do(ctx, "ReleaseSnapshot", r, new(Reply))
}

// HoldSnapshotRequest selects the snapshot Name of the volume File, or else the snapshot with the
// given UUID, which must belong to File if File is set.
type HoldSnapshotRequest struct {
	User    string
	File    string
	Name    string
	UUID    string
	Owner   string // identifies the holder, at most 255 bytes; each owner has one hold per snapshot
	Seconds uint64 // time until the hold expires, from 1 second to 10 years
	AnySize bool   `query:"omitzero"` // see CreateSnapshotRequest; needed if Owner starts with "backup to "
}

// ReleaseSnapshotRequest selects a snapshot as [HoldSnapshotRequest] does, and the hold by Owner.
type ReleaseSnapshotRequest struct {
	User  string
	File  string
	Name  string
	UUID  string
	Owner string
}

// Hold protects a snapshot from deletion. See [Client.HoldSnapshot].
type Hold struct {
	Owner   string // the name under which the hold was placed
	Seconds uint64 // time until it expires
}
