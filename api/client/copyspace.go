package client

import "context"

// A copy is a move, a restore, an import or a standby volume's update. The requests in this file keep copies
// from filling a pool. Both fail with [InvalidStatus] if there is too little space.

// PlanCopy checks that a copy fits into its pool, beside the other unfinished copies. With a reservation, it
// also records the copy's size, which then counts for later ones. [Client.BeginMove] does both for a move.
func (c *Client) PlanCopy(ctx context.Context, r PlanCopyRequest) error {
	return c.do(ctx, "PlanCopy", r, new(Reply))
}

// GrantCopy allows a running copy to write some more bytes within the next second.
func (c *Client) GrantCopy(ctx context.Context, r GrantCopyRequest) (GrantCopyReply, error) {
	return get[GrantCopyReply](ctx, c, "GrantCopy", r)
}

// PlanCopyRequest is the request of [Client.PlanCopy].
type PlanCopyRequest struct {
	User    string
	UUID    string // of the reservation that writes the volume; empty before there is one
	Poolset string // without UUID: the pool of the volume; empty for the default pool
	Bytes   uint64 // that the copy writes in total, including those of earlier runs; 0 if unknown
	Fill    bool   // it may fill the pool up to the margin, even if other volumes are open for writing
}

// GrantCopyRequest is the request of [Client.GrantCopy].
type GrantCopyRequest struct {
	User        string
	UUID        string // of the reservation that writes the volume
	Least, Most uint64 // bytes, up to 256 MiB
	Fill        bool   // see PlanCopyRequest
}

// GrantCopyReply is the reply of [Client.GrantCopy].
type GrantCopyReply struct {
	Reply
	Bytes uint64 // 0 if the caller must ask again
}
