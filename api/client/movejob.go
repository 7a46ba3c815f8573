package client

import (
	"context"
	"fmt"
)

// QueueMove starts or resumes the move of a volume to a pool, and leaves the copying to a node. It fails with
// [NotSupported] if no node can do that. Only administrators may call it.
func (c *Client) QueueMove(ctx context.Context, r QueueMoveRequest) (BeginMoveReply, error) {
	return get[BeginMoveReply](ctx, c, "QueueMove", r)
}

// GetMove returns the state of a move. It fails with [NotExist] if the move was canceled. Only administrators
// may call it.
func (c *Client) GetMove(ctx context.Context, r GetMoveRequest) (MoveReply, error) {
	return get[MoveReply](ctx, c, "GetMove", r)
}

// StopMove stops a move, and keeps its copy. Only administrators may call it.
func (c *Client) StopMove(ctx context.Context, r StopMoveRequest) error {
	return c.do(ctx, "StopMove", r, new(Reply))
}

// ClaimMove makes the caller the mover of a queued move, for as long as it calls [Client.RenewMove] every few
// seconds. Only administrators may call it.
func (c *Client) ClaimMove(ctx context.Context, r ClaimMoveRequest) (ClaimMoveReply, error) {
	return get[ClaimMoveReply](ctx, c, "ClaimMove", r)
}

// QueueMoveRequest is the request of [Client.QueueMove].
type QueueMoveRequest struct {
	File string
	Pool string
	Fill bool // see PlanCopyRequest
}

// GetMoveRequest is the request of [Client.GetMove].
type GetMoveRequest struct {
	Target uint64 // from BeginMoveReply
}

// MoveReply is the reply of [Client.GetMove].
type MoveReply struct {
	Reply
	Move        VolumeMove // the state of the move
	Total, Done uint64     `json:",omitempty"` // an estimate of the bytes to copy and compare, and the bytes done
	Pause       uint64     `json:",omitempty"` // microseconds for which a finished move has paused the writer
}

// StopMoveRequest is the request of [Client.StopMove].
type StopMoveRequest struct {
	MoveRun        // without Mover, any mover is stopped
	Failure string // as in VolumeMove
	Differs bool   // as in VolumeMove
	Release bool   // only end the lease, so that another node continues
}

// ClaimMoveRequest is the request of [Client.ClaimMove].
type ClaimMoveRequest struct {
	Node  string
	Mover string // a new UUID for each claim
}

// ClaimMoveReply is the reply of [Client.ClaimMove]. It is empty if no move is queued.
type ClaimMoveReply struct {
	Reply
	Target      uint64 `json:",omitempty"`
	File        string `json:",omitempty"`
	Fill        bool   `json:",omitempty"`
	Total, Done uint64 `json:",omitempty"` // as in MoveReply
}

// VolumeMove describes a move.
type VolumeMove struct {
	File string // path of the volume
	Pool string `json:",omitempty"` // the destination; empty if the metadata does not know it
	Idle uint64 `json:",omitempty"` // seconds since its mover last reported, to within a minute

	// Superseded means that the move has finished, but the metadata was restored from before that. The
	// volume cannot be used until [Client.AdoptMove] is called.
	Superseded bool `json:",omitempty"`

	State   MoveState `json:",omitempty"` // how far it has come; empty if it is superseded
	Percent int       `json:",omitempty"` // its progress, from 0 to 100
	Node    string    `json:",omitempty"` // that runs it; empty if a command does
	Note    string    `json:",omitempty"` // the running mover's latest message
	Failure string    `json:",omitempty"` // why it has failed
	Differs bool      `json:",omitempty"` // the failure is a wrong copy, so the move must be canceled
}

// MoveState is the state of a move.
type MoveState string

// The values of MoveState. The cluster does not resume a move that is stopped or has failed.
const (
	MoveQueued  MoveState = "queued" // it waits for a node
	MoveRunning MoveState = "running"
	MoveStopped MoveState = "stopped"
	MoveFailed  MoveState = "failed"
	MoveDone    MoveState = "done" // only from GetMove
)

// Status returns the state in a few words, as in "running on m2, 40%".
func (m VolumeMove) Status() string {
	switch {
	case m.Superseded:
		return "not adopted yet"
	case m.State == "":
		return "unfinished"
	case m.Node != "":
		return fmt.Sprintf("%s on %s, %d%%", m.State, m.Node, m.Percent)
	}
	return fmt.Sprintf("%s, %d%%", m.State, m.Percent)
}
