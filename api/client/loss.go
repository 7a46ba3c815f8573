package client

import (
	"cmp"
	"context"
)

// AcceptLoss continues the copysets of one or two replicas whose current replicas are all on
// permanently lost chunkservers, and those of any size whose chunkservers run on older copies of their
// directories. Acknowledged writes are lost. Only administrators may call it.
func (c *Client) AcceptLoss(ctx context.Context, r AcceptLossRequest) (LossReply, error) {
	return get[LossReply](ctx, c, "AcceptLoss", r)
}

// AcceptLossRequest is the request of [Client.AcceptLoss].
type AcceptLossRequest struct {
	ID []string // the lost chunkservers

	// Recreate selects the copysets that have no complete stale replica, and continues them empty.
	// Without it, the copysets that have one continue from it.
	Recreate bool

	// Confirm applies the change. Without it, the reply only shows what would be affected.
	Confirm bool
}

// LossReply is the reply of [Client.AcceptLoss].
type LossReply struct {
	Reply
	Copysets []uint64
	Since    uint64 `json:",omitempty"` // time of the earliest write that may be lost, in microseconds; 0 with Recreate or after a rollback
	Volumes  []AffectedVolume
}

// AffectedVolume is a volume that may lose data.
type AffectedVolume struct {
	File      string
	User      string
	Snapshots []string // names of its snapshots that may lose data too
}

// ReplicaCount returns the number of in-sync replicas that the copyset should have.
func (c Copyset) ReplicaCount() int { return cmp.Or(c.Replicas, 3) }
