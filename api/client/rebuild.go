package client

import "context"

// LimitRebuild replaces the cluster's limits on the rate of resyncs. They take effect within a few
// seconds. Only administrators may call it.
func (c *Client) LimitRebuild(ctx context.Context, r RebuildLimits) error {
	return c.do(ctx, "LimitRebuild", r, new(Reply))
}

// RebuildLimits caps the rate at which each chunkserver receives data for resyncs, in bytes per
// second. A limit is at least 1 MiB, or 0 for none.
type RebuildLimits struct {
	Rebuild   uint64 `json:",omitempty"` // for copysets that are missing a replica
	Rebalance uint64 `json:",omitempty"` // for moves, which leave no replica missing
}

// Rebuild is the estimated progress of all resyncs.
type Rebuild struct {
	Copysets    int    // that are being resynced, or wait for it
	Done, Total uint64 // bytes
	Rate        uint64 // bytes per second
	Remaining   uint64 // microseconds; 0 if unknown
	Missing     bool   // some of the copysets are missing a replica; otherwise they are being moved
}
