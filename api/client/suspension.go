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

// ListRestoredAccess returns the tokens and shares that a restore of the metadata has suspended. Only administrators
// may call it.
func (c *Client) ListRestoredAccess(ctx context.Context, r RestoredAccessRequest) (RestoredAccessReply, error) {
	return get[RestoredAccessReply](ctx, c, "ListRestoredAccess", r)
}

// AcceptRestoredAccess makes all suspended tokens and shares work again. First repeat the revocations that the restore
// has undone. Only administrators may call it.
func (c *Client) AcceptRestoredAccess(ctx context.Context, r RestoredAccessRequest) error {
	return c.do(ctx, "AcceptRestoredAccess", r, new(Reply))
}

// RestoredAccessRequest is the request of [Client.ListRestoredAccess] and [Client.AcceptRestoredAccess]. It has no
// parameters.
type RestoredAccessRequest struct{}

// RestoredAccessReply is the reply of [Client.ListRestoredAccess].
type RestoredAccessReply struct {
	Reply
	Tokens    []Token
	Snapshots []Snapshot // those whose shares are suspended
}
