package client

import (
	"context"
	"iter"
)

// Files returns an iterator over the entries of a directory. The caller may delete entries
// meanwhile: each entry that exists until its turn is returned exactly once. After an error, the iterator stops.
func (c *Client) Files(ctx context.Context, user, dir string) iter.Seq2[FileInfo, error] {
	return byPath(func(after string, p Page) ([]FileInfo, error) {
		reply, err := c.ListFile(ctx, ListFileRequest{User: user, Dir: dir, After: after, Page: p})
		return reply.FileInfos, err
	})
}

// Labeled is like [Client.Files], for the volumes that [Client.ListLabeled] returns.
func (c *Client) Labeled(ctx context.Context, user, label string) iter.Seq2[FileInfo, error] {
	return byPath(func(after string, p Page) ([]FileInfo, error) {
		reply, err := c.ListLabeled(ctx, ListLabeledRequest{User: user, Label: label, After: after, Page: p})
		return reply.FileInfos, err
	})
}

// byPath iterates over a list that is sorted by path. Each page continues after the last path of the one before.
func byPath(fetch func(after string, p Page) ([]FileInfo, error)) iter.Seq2[FileInfo, error] {
	return func(yield func(FileInfo, error) bool) {
		for after := ""; ; {
			found, err := fetch(after, Page{Limit: pageSize})
			if err != nil {
				yield(FileInfo{}, err)
				return
			}

			for _, f := range found {
				if !yield(f, nil) {
					return
				}
				after = f.File
			}
			if len(found) < pageSize {
				return
			}
		}
	}
}
