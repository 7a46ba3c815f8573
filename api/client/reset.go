package client

import "context"

// ResetClone starts a clone over. In one step, it moves the clone to /RecycleBin, and creates a new one with the same path
// and settings. The reply has the ID of the new clone.
func (c *Client) ResetClone(ctx context.Context, r ResetCloneRequest) (CloneReply, error) {
	return get[CloneReply](ctx, c, "ResetClone", r)
}

// ResetCloneRequest is the request of [Client.ResetClone]. Without To and Newest, the source is the snapshot from which
// the clone was created.
type ResetCloneRequest struct {
	User string
	File string

	// ID is the clone's FileInfo.ID, and is required. The request fails with [InvalidStatus] if File is another volume,
	// so a repeated call never discards the writes to the new clone.
	ID string `since:"18"`

	To     string // another source, as PATH@NAME or as the UUID of a snapshot
	Newest bool   `query:"omitzero"` // instead of To: the newest image of the source's volume, as with CloneRequest.Image
}
