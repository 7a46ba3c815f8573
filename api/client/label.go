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

// ListLabeled returns a page of the volumes that have a label, in all directories but /RecycleBin. See also
// [Client.Labeled].
func (c *Client) ListLabeled(ctx context.Context, r ListLabeledRequest) (FilesReply, error) {
	return get[FilesReply](ctx, c, "ListLabeled", r)
}

// ListLabeledRequest selects the volumes of User, sorted by path. For root, it selects those of all users.
type ListLabeledRequest struct {
	User  string
	Label string `since:"11"` // must not be empty
	After string // a path, which need not exist; the page begins with the next one
	Page
}

// ScratchLabel marks a volume whose content is worthless after a restore. Backups of a directory skip
// such a volume, provided that [Client.ExpectBackup] has also declared that it needs none.
const ScratchLabel = "localsnap:scratch"
