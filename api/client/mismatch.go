package client

import "context"

// Mismatch says why the content of a volume is not what the restored metadata describes. Such a volume cannot be
// opened, snapshotted, cloned or backed up. Its snapshots can, unless they have the status [SnapshotError].
type Mismatch string

// The changes that can have happened after the backup from which the metadata was restored.
const (
	MismatchDeleted       Mismatch = "deleted"        // the volume was purged
	MismatchSourceDeleted Mismatch = "source-deleted" // the snapshot that the clone reads from was purged
	MismatchRolledBack    Mismatch = "rolled-back"    // it mixes two histories, until the next rollback
)

// Rescue lets clients open a volume that has a [Mismatch], or a snapshot with the status [SnapshotError], for reading.
// The content may be wrong, but can include the newest writes.
func (c *Client) Rescue(ctx context.Context, r RescueRequest) error {
	return c.do(ctx, "Rescue", r, new(Reply))
}

// RescueRequest is the request of [Client.Rescue].
type RescueRequest struct {
	User string
	File string
	Name string // of a snapshot; empty for the volume's current content
}

// RestoreEffects lists the objects that a restore of the metadata has affected. Each list has up to 1,000 entries.
type RestoreEffects struct {
	Unverified int `json:",omitempty"` // the volumes whose content the drives have not confirmed yet

	Volumes     []MismatchedVolume `json:",omitempty"` // the volumes that have a mismatch
	VolumeCount int                `json:",omitempty"` // the number of all such volumes, even if Volumes is cut off

	Snapshots     []string `json:",omitempty"` // those with the status SnapshotError, as VOLUME@NAME
	SnapshotCount int      `json:",omitempty"` // the number of all such snapshots, even if Snapshots is cut off

	Kept      []string `json:",omitempty"` // the paths in /RecycleBin that no longer expire
	KeptCount int      `json:",omitempty"` // the number of all such paths, even if Kept is cut off
}

// MismatchedVolume names a volume that has a [Mismatch].
type MismatchedVolume struct {
	File     string   // path of the volume
	Mismatch Mismatch // the change that the restored metadata lacks
}
