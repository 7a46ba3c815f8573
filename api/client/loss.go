package client

import (
	"cmp"
	"context"
)

// AcceptLoss continues the copysets of one or two replicas whose current replicas are all on
// permanently lost chunkservers, and those of any size whose chunkservers run on older copies of their
// directories. With File, it replaces the unreadable ranges of a volume with the older blocks that replicas
// retain. Acknowledged writes are lost. Only administrators may call it.
func (c *Client) AcceptLoss(ctx context.Context, r AcceptLossRequest) (LossReply, error) {
	return get[LossReply](ctx, c, "AcceptLoss", r)
}

// AcceptLossRequest is the request of [Client.AcceptLoss].
type AcceptLossRequest struct {
	ID   []string // the lost chunkservers
	File string   // instead of ID and Recreate: the volume whose older blocks to accept

	// Recreate selects the copysets that have no complete stale replica, and continues them empty.
	// Without it, the copysets that have one continue from it.
	Recreate bool

	// Confirm applies the change. Without it, the reply only shows what would be affected.
	Confirm bool
}

// LossReply is the reply of [Client.AcceptLoss].
type LossReply struct {
	Reply
	Copysets []uint64         // the IDs of the affected copysets
	Since    uint64           `json:",omitempty"` // time of the earliest write that may be lost, in microseconds; 0 with Recreate or after a rollback
	Volumes  []AffectedVolume // the volumes that may lose data

	// With File, only these are set. They describe the volume before the change.
	Unreadable     []UnreadableRange `json:",omitempty"` // the volume's ranges that cannot be read
	MoreUnreadable bool              `json:",omitempty"` // the list Unreadable is cut off
}

// DiscardLastCopies lists the volumes with unreadable ranges of which a chunkserver or a pool may have the
// last copy. If confirmed, it lets a drain, a move or a lower replica count discard that copy. Only
// administrators may call it.
func (c *Client) DiscardLastCopies(ctx context.Context, r DiscardLastCopiesRequest) (LastCopiesReply, error) {
	return get[LastCopiesReply](ctx, c, "DiscardLastCopies", r)
}

// DiscardLastCopiesRequest is the request of [Client.DiscardLastCopies]. It has either ID or Pool.
type DiscardLastCopiesRequest struct {
	ID      uint64 `query:"omitzero"` // a chunkserver that drains, or is about to
	Pool    string // a pool whose surplus replicas may be removed
	Confirm bool
}

// LastCopiesReply is the reply of [Client.DiscardLastCopies].
type LastCopiesReply struct {
	Reply
	Files   []string // the paths of the volumes of which the chunkserver may have the last copy
	Stopped bool     `json:",omitempty"` // the removal of such a replica is waiting
}

// AffectedVolume is a volume that may lose data.
type AffectedVolume struct {
	File      string   // path of the volume
	User      string   // owner of the volume
	Snapshots []string // names of its snapshots that may lose data too
}

// ReplicaCount returns the number of in-sync replicas that the copyset should have.
func (c Copyset) ReplicaCount() int { return cmp.Or(c.Replicas, 3) }
