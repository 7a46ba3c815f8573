package client

import (
	"context"
	"fmt"
)

// ListPools returns all pools, beginning with the default one. Callers other than administrators
// receive only each pool's name, class, replica count, free space and health.
func (c *Client) ListPools(ctx context.Context, r ListPoolsRequest) (PoolsReply, error) {
	return get[PoolsReply](ctx, c, "ListPools", r)
}

// CreatePool creates a pool on the connected chunkservers of a class. Only administrators may call
// it.
func (c *Client) CreatePool(ctx context.Context, r CreatePoolRequest) error {
	return c.do(ctx, "CreatePool", r, &Reply{})
}

// SetPool changes the class or replica count of a pool. Replicas then move in the background. Only
// administrators may call it.
func (c *Client) SetPool(ctx context.Context, r SetPoolRequest) error {
	return c.do(ctx, "SetPool", r, &Reply{})
}

// DeletePool deletes a pool that has no volumes. Only administrators may call it.
func (c *Client) DeletePool(ctx context.Context, r DeletePoolRequest) error {
	return c.do(ctx, "DeletePool", r, &Reply{})
}

// DiscardCopysets deletes the replicas of the copysets in PoolsReply.Unknown. Only administrators
// may call it.
func (c *Client) DiscardCopysets(ctx context.Context, r DiscardCopysetsRequest) error {
	return c.do(ctx, "DiscardCopysets", r, &Reply{})
}

// ListPoolsRequest is the request of [Client.ListPools]. It has no parameters.
type ListPoolsRequest struct{}

// CreatePoolRequest is the request of [Client.CreatePool].
type CreatePoolRequest struct {
	Name     string
	Class    string // empty or "default" for the chunkservers without a class
	Replicas uint64 // 1 to 3; 0 means 3
}

// SetPoolRequest is the request of [Client.SetPool].
type SetPoolRequest struct {
	Name     string
	Class    string // empty for no change; "default" for the chunkservers without a class
	Replicas uint64 // 0 for no change

	// Confirm permits the removal of replicas. It is required to lower the count, and to apply the
	// settings of a pool that is Unconfirmed.
	Confirm bool
}

// DeletePoolRequest is the request of [Client.DeletePool].
type DeletePoolRequest struct {
	Name string
}

// DiscardCopysetsRequest is the request of [Client.DiscardCopysets]. It has no parameters.
type DiscardCopysetsRequest struct{}

// PoolsReply is the reply of [Client.ListPools].
type PoolsReply struct {
	Reply
	Pools []Pool // the cluster's pools

	// Unknown lists the copysets that were created after the metadata backup from which the cluster
	// was restored. Their replicas use space until they are discarded.
	Unknown []CopysetRange `json:",omitempty"`

	// Moves lists the unfinished moves of volumes, for administrators.
	Moves []VolumeMove `json:",omitempty"`

	// Copies lists the unfinished restores, imports and updates, for administrators.
	Copies []UnfinishedCopy `json:",omitempty"`

	// Usage describes the classes of drives that are short of space, for administrators. It is empty until
	// the leader has measured the volumes.
	Usage []ClassUsage `json:",omitempty"`
}

// Pool stores volumes with a given number of replicas on the chunkservers of one class.
type Pool struct {
	Name     string     // the pool's name
	Class    string     `json:",omitempty"` // empty for the chunkservers without a class
	Replicas int        // the number of replicas of each chunk
	Health   PoolHealth // its worst current condition

	// Free estimates the bytes that can still be written to new volumes before the first
	// chunkserver reaches its margin. Pools of one class compete for the same space.
	Free uint64

	// The remaining fields are set only for administrators.

	Used         uint64         `json:",omitempty"` // bytes of volumes and snapshots, counting one replica; 0 if Unmeasured
	Unmeasured   bool           `json:",omitempty"` // the leader does not know Used yet
	Promised     uint64         `json:",omitempty"` // provisioned bytes: the sum of its volumes' sizes
	Chunkservers int            `json:",omitempty"` // chunkservers of the class
	Ranges       []CopysetRange `json:",omitempty"` // its copysets, oldest first; new volumes use the last range
	Copysets     int            `json:",omitempty"` // the number of copysets in all ranges

	// FullInDays estimates when the pool is full, if it grows steadily and that is within 90 days.
	FullInDays int `json:",omitempty"`

	// Each copyset counts toward at most one of these, the first that applies.
	Waiting     int `json:",omitempty"` // copysets without members after a metadata restore
	Unavailable int `json:",omitempty"` // copysets that accept no writes, because replicas are down
	Degraded    int `json:",omitempty"` // copysets with fewer in-sync replicas than Replicas
	Moving      int `json:",omitempty"` // copysets with a replica too many, or one in another class

	// Colocated counts the copysets whose replicas span fewer machines than they could. The pool is
	// then degraded.
	Colocated int `json:",omitempty"`

	// Unconfirmed means that a metadata restore brought back a class or replica count that would
	// remove replicas. They are kept until SetPool is called with Confirm.
	Unconfirmed bool `json:",omitempty"`

	// Narrowed means that replicas stay in another class, because Class spans fewer machines or zones
	// than they do. They move once SetPool is called with Class and Confirm.
	Narrowed bool `json:",omitempty"`
}

// PoolHealth summarizes the state of a pool.
type PoolHealth string

const (
	PoolHealthy     PoolHealth = "healthy"
	PoolDegraded    PoolHealth = "degraded"    // replicas are missing or share a machine, but I/O continues
	PoolFull        PoolHealth = "full"        // a drive is in its margin, so writes that need space may wait or fail
	PoolUnavailable PoolHealth = "unavailable" // some I/O waits for chunkservers
)

// CopysetRange is a run of consecutive copyset IDs.
type CopysetRange struct {
	First uint64 // the first ID
	Count int    // the number of IDs
}

// String returns the first and last ID, as in "64-127".
func (r CopysetRange) String() string {
	return fmt.Sprintf("%d-%d", r.First, r.First+uint64(r.Count)-1)
}
