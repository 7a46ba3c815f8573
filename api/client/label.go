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

// ScratchLabel marks a volume whose content is worthless after a restore. Backups of a directory skip
// such a volume, provided that [Client.ExpectBackup] has also declared that it needs none.
const ScratchLabel = "localsnap:scratch"
