package client

import (
	"context"
	"errors"
)

// IsSuspended reports whether err is or wraps the code [Stopped] for a token that waits for [Client.AcceptRestoredAccess].
func IsSuspended(err error) bool {
	refusal, refused := errors.AsType[*Error](err)
	return refused && refusal.Suspended
}

// ListRestoredAccess returns the restore of the metadata that waits for its acceptance, and the tokens and shares that
// are suspended. Only administrators may call it.
func (c *Client) ListRestoredAccess(ctx context.Context, r RestoredAccessRequest) (RestoredAccessReply, error) {
	return get[RestoredAccessReply](ctx, c, "ListRestoredAccess", r)
}

// AcceptRestoredAccess accepts a restore of the metadata. The cluster then serves changes again, and all suspended tokens
// and shares work. It also frees the data of the snapshots that are newer than the restored metadata, permanently.
// First repeat the revocations that the restore has undone. Only administrators may call it.
func (c *Client) AcceptRestoredAccess(ctx context.Context, r RestoredAccessRequest) error {
	return c.do(ctx, "AcceptRestoredAccess", r, new(Reply))
}

// RestoredAccessRequest is the request of [Client.ListRestoredAccess] and [Client.AcceptRestoredAccess]. It has no
// parameters.
type RestoredAccessRequest struct{}

// RestoredAccessReply is the reply of [Client.ListRestoredAccess].
type RestoredAccessReply struct {
	Reply
	Tokens    []Token    // the suspended tokens
	Snapshots []Snapshot // those whose shares are suspended

	Unaccepted *UnacceptedRestore `json:",omitempty"` // the restore that waits for its acceptance; nil if there is none

	// WaitingCopysets counts the copysets that have not located their replicas since the restore. The acceptance does not
	// end their wait.
	WaitingCopysets int `json:",omitempty"`

	// Events name the changes of that restore: the clones that have lost their expiry, and the canceled deletions of users.
	Events []Event `json:",omitempty"`
}

// UnacceptedRestore describes restored metadata that waits for [Client.AcceptRestoredAccess]. Until then, requests that
// would change a volume get the code [Stopped].
type UnacceptedRestore struct {
	Entry uint64 // the last log entry of the restore's source
	Time  uint64 // of the source's last change, in microseconds since the Unix epoch; 0 if unknown
}
