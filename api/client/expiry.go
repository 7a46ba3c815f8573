package client

import "context"

// SetExpiry sets or renews the time at which a clone moves to /RecycleBin. FileInfo.ExpiryPostponed names
// an obstacle that keeps it longer.
func (c *Client) SetExpiry(ctx context.Context, r SetExpiryRequest) error {
	return c.do(ctx, "SetExpiry", r, new(Reply))
}

// SetExpiryRequest is the request of [Client.SetExpiry].
type SetExpiryRequest struct {
	User      string
	File      string
	ExpiresIn uint64 `since:"11"` // seconds from now; time in which the cluster is off does not count
}

// RemoveExpiry keeps a clone until it is deleted.
func (c *Client) RemoveExpiry(ctx context.Context, r RemoveExpiryRequest) error {
	return c.do(ctx, "RemoveExpiry", r, new(Reply))
}

// RemoveExpiryRequest is the request of [Client.RemoveExpiry].
type RemoveExpiryRequest struct {
	User string
	File string `since:"11"`
}

// ListOverdueClones returns a page of the clones whose expiry is postponed, longest overdue first. Only
// administrators may call it.
func (c *Client) ListOverdueClones(ctx context.Context, r OverdueClonesRequest) (OverdueClonesReply, error) {
	return get[OverdueClonesReply](ctx, c, "ListOverdueClones", r)
}

// OverdueClonesRequest is the request of [Client.ListOverdueClones].
type OverdueClonesRequest struct{ Page }

// OverdueClonesReply is the reply of [Client.ListOverdueClones].
type OverdueClonesReply struct {
	Reply
	TotalCount int        // length of the whole list, regardless of Limit and Offset
	FileInfos  []FileInfo // the clones that remain after their expiry time
}
