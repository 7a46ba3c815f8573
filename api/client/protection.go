package client

import "context"

// ProtectFile protects a volume, and removes its expiry. No user can then delete it, roll it back or give it an
// expiry. Only administrators can rename it, delete its scheduled snapshots, or change its schedule, group, mark,
// standby state or backup expectation. [Client.Warn] receives a warning if the volume has no schedule.
// Only administrators may call it.
func (c *Client) ProtectFile(ctx context.Context, r ProtectFileRequest) error {
	return c.do(ctx, "ProtectFile", r, new(Reply))
}

// UnprotectFile ends the protection of a volume. Only administrators may call it.
func (c *Client) UnprotectFile(ctx context.Context, r ProtectFileRequest) error {
	return c.do(ctx, "UnprotectFile", r, new(Reply))
}

// ProtectFileRequest is the request of [Client.ProtectFile] and [Client.UnprotectFile].
type ProtectFileRequest struct {
	File string `since:"12"`
}

// Protection is the state of a volume's protection. It is empty for an unprotected volume.
type Protection string

// The states of protection.
const (
	Protected         Protection = "on"
	ProtectionPending Protection = "pending" // it begins when the standby volume is activated
)
