package client

import "context"

// Space is the storage used by a volume or snapshot, in bytes, before replication. With three
// replicas the disks hold three times as much.
type Space struct {
	Used   uint64 // bytes of one replica, including Shared
	Shared uint64 `json:",omitempty"` // part of Used that other volumes or snapshots also reference
	Age    uint64 `json:",omitempty"` // microseconds since the measurement was last known to be current
}

// Free returns the number of bytes that deleting only this volume or snapshot would free.
func (s Space) Free() uint64 { return s.Used - min(s.Used, s.Shared) }

// GetSpace returns the space used by a volume, broken down by snapshot.
func (c *Client) GetSpace(ctx context.Context, r SpaceRequest) (SpaceReply, error) {
	return get[SpaceReply](ctx, c, "GetSpace", r)
}

// SpaceRequest is the request of [Client.GetSpace].
type SpaceRequest struct {
	User string
	File string
}

// SpaceReply is the reply of [Client.GetSpace].
type SpaceReply struct {
	Reply
	VolumeSpace
}

// VolumeSpace is the space used by a volume and by each of its snapshots.
type VolumeSpace struct {
	// Space covers the volume and all its snapshots. After a flatten, a clone and its former parent
	// may share data. Space is nil while unknown, for example after a leader change.
	// Now and Snapshots are then empty too.
	Space *Space `json:",omitempty"`

	// Parent is the snapshot that an unflattened clone reads from. Its data is not counted.
	Parent *Snapshot `json:",omitempty"`

	Now       *Space          `json:",omitempty"` // the current content, which shares data with the snapshots
	Snapshots []SnapshotSpace // oldest first, including those that the system created

	// Retention is set for a volume in the recycle bin: the seconds from its deletion until its space is freed.
	Retention uint64 `json:",omitempty"`
}

// SnapshotSpace is one snapshot's part of a volume's space.
type SnapshotSpace struct {
	UUID    string // identifies the snapshot
	Name    string `json:",omitempty"` // empty for a hidden snapshot, taken when the volume was cloned directly
	Time    uint64 // creation time in microseconds since the Unix epoch
	MadeBy  Maker  `json:",omitempty"` // the feature that has taken it; empty for a user's snapshot
	Clones  int    `json:",omitempty"` // number of clones that read from it
	Current uint64 `json:",omitempty"` // bytes of Shared that are in the current content; the rest is only in other snapshots
	Space
}
