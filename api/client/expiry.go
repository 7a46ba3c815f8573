package client

import "context"

// SetExpiry sets or renews the time at which a clone moves to /RecycleBin. Whatever would refuse
// [Client.DeleteFile] postpones that.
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
