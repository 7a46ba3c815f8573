package client

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// ErrNotFlattening is wrapped by the error of [Client.WaitForFlatten] if the clone has no flatten in progress.
var ErrNotFlattening = errors.New("its flatten was canceled or has not been started")

// WaitForFlattenRequest is the request of [Client.WaitForFlatten].
type WaitForFlattenRequest struct {
	User string
	File string

	// Progress, if set, receives the percentage after each poll. Its last value is 100, unless the wait fails.
	Progress func(percent int)
}

// WaitForFlatten returns when a clone is independent of its parent. Call [Client.Flatten] first. If ctx ends, the
// flatten continues in the cluster.
func (c *Client) WaitForFlatten(ctx context.Context, r WaitForFlattenRequest) error {
	selected := ListFileRequest{User: r.User, File: r.File}
	for began := time.Now(); ; {
		clone, err := c.file(ctx, selected)
		if err != nil {
			return fmt.Errorf("wait for the flatten of %s: %w", r.File, err)
		}
		if clone.Status == Unflattened {
			return fmt.Errorf("%s is still a clone: %w", r.File, ErrNotFlattening)
		}

		if r.Progress != nil {
			r.Progress(clone.Progress)
		}
		if clone.Status == FileDone {
			return nil
		}

		selected = ListFileRequest{User: r.User, ID: clone.ID} // another volume may take the path between two polls
		sleep(ctx, pollPause(began))
	}
}

// file returns the one volume that a request selects.
func (c *Client) file(ctx context.Context, r ListFileRequest) (FileInfo, error) {
	found, err := c.ListFile(ctx, r)
	if err != nil {
		return FileInfo{}, err
	}
	if len(found.FileInfos) != 1 {
		return FileInfo{}, fmt.Errorf("the server returned %d entries for one volume", len(found.FileInfos))
	}
	return found.FileInfos[0], nil
}
