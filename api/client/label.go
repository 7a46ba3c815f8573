package client

import "context"

// LabelFile sets a volume's label, which lists show next to its path.
func (c *Client) LabelFile(ctx context.Context, r LabelFileRequest) error {
	return c.do(ctx, "LabelFile", r, new(Reply))
}

// LabelFileRequest is the request of [Client.LabelFile].
type LabelFileRequest struct {
	User  string
	File  string
	Label string // up to 320 bytes; empty removes the label
}
