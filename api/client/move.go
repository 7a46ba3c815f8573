package client

import "context"

// The requests in this file are the steps of "localsnap volume move". Only administrators may send them.
// docs/api/moves.md describes their order.

// BeginMove starts or resumes the move of a volume to a pool, and fences any earlier mover.
func (c *Client) BeginMove(ctx context.Context, r BeginMoveRequest) (BeginMoveReply, error) {
	return get[BeginMoveReply](ctx, c, "BeginMove", r)
}

// SnapshotMove starts a round, which copies all snapshots up to a new one.
func (c *Client) SnapshotMove(ctx context.Context, r MoveRun) error {
	return c.do(ctx, "SnapshotMove", r, new(Reply))
}

// AdvanceMove returns the next step of a round.
func (c *Client) AdvanceMove(ctx context.Context, r AdvanceMoveRequest) (MoveStepReply, error) {
	return get[MoveStepReply](ctx, c, "AdvanceMove", r)
}

// GetMoveRanges returns a page of the ranges that a step must copy or compare.
func (c *Client) GetMoveRanges(ctx context.Context, r MovePosition) (ChangedRangesReply, error) {
	return get[ChangedRangesReply](ctx, c, "GetMoveRanges", r)
}

// RenewMove reports that the mover is running, and saves its position.
func (c *Client) RenewMove(ctx context.Context, r RenewMoveRequest) (RenewMoveReply, error) {
	return get[RenewMoveReply](ctx, c, "RenewMove", r)
}

// PauseMove pauses the volume's writer until SwapMove, or for less than five seconds.
func (c *Client) PauseMove(ctx context.Context, r PauseMoveRequest) (MoveAttemptReply, error) {
	return get[MoveAttemptReply](ctx, c, "PauseMove", r)
}

// SwapMove replaces the volume with its copy, unless the volume has changed since the last round.
func (c *Client) SwapMove(ctx context.Context, r MoveRun) (MoveAttemptReply, error) {
	return get[MoveAttemptReply](ctx, c, "SwapMove", r)
}

// CancelMove deletes the copy of a volume's unfinished move, if it has one.
func (c *Client) CancelMove(ctx context.Context, r CancelMoveRequest) error {
	return c.do(ctx, "CancelMove", r, new(Reply))
}

// AdoptMove updates a volume that has moved after the metadata backup from which the cluster was restored.
func (c *Client) AdoptMove(ctx context.Context, r AdoptMoveRequest) error {
	return c.do(ctx, "AdoptMove", r, new(Reply))
}

// BeginMoveRequest is the request of [Client.BeginMove].
type BeginMoveRequest struct {
	File  string
	Pool  string
	Mover string // a new UUID for each run
	Fill  bool   // see PlanCopyRequest
}

// BeginMoveReply is the reply of [Client.BeginMove]. Its sizes are estimates in bytes, counting one replica.
type BeginMoveReply struct {
	Reply
	Target    uint64 // identifies the copy; 0 if the volume is in place already
	Bytes     uint64 // of the complete copy
	Copied    uint64 // by earlier runs
	Inherited uint64 // the part of Bytes that a clone has shared with its ancestors so far
	Shared    uint64 `json:",omitempty"` // the part of Bytes that a flatten has shared between it and other volumes

	Replicas    int // of the new pool
	OldReplicas int // of the current pool
}

// MoveRun identifies a run of a mover.
type MoveRun struct {
	Target uint64
	Mover  string
}

// AdvanceMoveRequest is the request of [Client.AdvanceMove].
type AdvanceMoveRequest struct {
	MoveRun
	Done string // the Reservation of the completed step; empty to start or repeat a step
}

// MoveStepReply is the reply of [Client.AdvanceMove]. It is empty if the round is complete.
type MoveStepReply struct {
	Reply
	Snapshot    string `json:",omitempty"` // UUID of the snapshot to read
	Reservation string `json:",omitempty"` // UUID of the reservation that opens the copy
	Offset      uint64 `json:",omitempty"` // where to start
	Compare     bool   `json:",omitempty"` // compare the ranges instead of copying them
	Clear       bool   `json:",omitempty"` // discard the ranges of the copy; there is no Snapshot
	Rewrite     bool   `json:",omitempty"` // copy only the ranges that differ
	Background  bool   `json:",omitempty"` // give way to other clients
}

// MovePosition is an offset in the step that has a reservation.
type MovePosition struct {
	MoveRun
	Reservation string
	Offset      uint64
}

// RenewMoveRequest is the request of [Client.RenewMove].
type RenewMoveRequest struct {
	MovePosition        // the step is complete below it
	Bandwidth    uint64 // limits the volume's writer for five seconds, in bytes per second; 0 for no limit

	Total, Done uint64 `query:"omitzero"` // as in MoveReply
	Note        string // as in VolumeMove
}

// RenewMoveReply is the reply of [Client.RenewMove].
type RenewMoveReply struct {
	Reply
	Requests uint64 // of the cluster's other clients, since they attached their volumes
}

// PauseMoveRequest is the request of [Client.PauseMove].
type PauseMoveRequest struct {
	MoveRun
	DryRun bool // only report an obstacle
}

// MoveAttemptReply is the reply of [Client.PauseMove] and [Client.SwapMove].
type MoveAttemptReply struct {
	Reply
	Obstacle string `json:",omitempty"` // why the attempt has failed; a later one may succeed
	Damaged  bool   `json:",omitempty"` // the obstacle is unreadable data in the copy, which another round repairs
}

// CancelMoveRequest is the request of [Client.CancelMove].
type CancelMoveRequest struct {
	File string
}

// AdoptMoveRequest is the request of [Client.AdoptMove].
type AdoptMoveRequest struct {
	File string
	Pool string // needed only if the metadata does not know the copysets to which the volume has moved
}
