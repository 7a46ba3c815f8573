package client

import (
	"context"
	"time"
)

// CopyRequest is the request of [Client.Copy].
type CopyRequest struct {
	User        string
	Source      string // path of a volume, or UUID of a snapshot
	Destination string
	Size        uint64 // minimum size in GiB; 0 means the size of the source
	Bytes       uint64 // instead of Size; see CreateFileRequest
	Lazy        bool   // leave the copy dependent on its source instead of flattening it
	PoolSet     string // must be empty or the pool of the source

	// Resume accepts the clone of an earlier Copy even if it or its source has had a writer since. Set it only
	// if Destination is never reused for newer data.
	Resume bool
}

// Copy clones a volume or snapshot, extends the clone to the given size and, unless r.Lazy is set, starts
// to flatten it. The new volume is usable immediately. Repeating an interrupted Copy resumes it, unless
// a new clone would have other content (see [IsRepeat]).
func (c *Client) Copy(ctx context.Context, r CopyRequest) (FileInfo, error) {
	// A volume cannot be extended while it is being flattened, so flattening starts last.
	_, err := c.Clone(ctx, CloneRequest{User: r.User, Source: r.Source, Lazy: true, Destination: r.Destination, Poolset: r.PoolSet})
	resumed := r.Resume && IsRepeat(err)
	if err != nil && !resumed {
		return FileInfo{}, err
	}

	made, err := c.file(ctx, ListFileRequest{User: r.User, File: r.Destination})
	if err != nil {
		return FileInfo{}, err
	}
	if length := max(r.Size<<30, r.Bytes); made.FileLength < length {
		if err := c.Extend(ctx, ExtendRequest{User: r.User, File: r.Destination, Size: r.Size, Bytes: r.Bytes}); err != nil {
			return made, err
		}
		made.FileLength = length
	}
	if r.Lazy {
		return made, nil
	}
	return made, c.Flatten(ctx, FlattenRequest{User: r.User, File: r.Destination})
}

// maxPollPause is the longest pause between two polls of a flatten.
const maxPollPause = 200 * time.Millisecond

// pollPause returns the pause before the next poll of a flatten, which may take a millisecond or minutes.
func pollPause(began time.Time) time.Duration {
	return min(max(time.Since(began)/4, time.Millisecond), maxPollPause)
}

// Remove is like [Client.DeleteFile], but waits if the volume is being flattened, as it is after
// [Client.Copy]. If ctx ends first, Remove returns the error of the last attempt.
func (c *Client) Remove(ctx context.Context, r DeleteFileRequest) error {
	var refusal error
	for began := time.Now(); ; sleep(ctx, pollPause(began)) {
		found, err := c.ListFile(ctx, ListFileRequest{User: r.User, File: r.File})
		if refusal != nil && ctx.Err() != nil {
			return refusal
		}
		if err != nil {
			return err
		}

		flattening := len(found.FileInfos) == 1 && found.FileInfos[0].Status == Flattening
		if flattening && refusal != nil { // another attempt would only fill the log
			continue
		}
		refusal = c.DeleteFile(ctx, r)
		if !flattening || !Refused(refusal, Occupied) {
			return refusal
		}
	}
}
