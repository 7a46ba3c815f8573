package client

import "context"

// LimitFile replaces a volume's I/O rate limit. The limit takes effect within about a second. Only
// administrators may call it.
func (c *Client) LimitFile(ctx context.Context, r LimitFileRequest) error {
	return c.do(ctx, "LimitFile", r, new(Reply))
}

// LowerLimit tightens a volume's I/O rate limit. Unlike [Client.LimitFile], the owner may call it.
func (c *Client) LowerLimit(ctx context.Context, r LowerLimitRequest) error {
	return c.do(ctx, "LowerLimit", r, new(Reply))
}

// SetQuota sets or removes a user's quotas. Only administrators may call it.
func (c *Client) SetQuota(ctx context.Context, r SetQuotaRequest) error {
	return c.do(ctx, "SetQuota", r, new(Reply))
}

// ListQuotas returns the usage and quotas of all users. Only administrators may call it.
func (c *Client) ListQuotas(ctx context.Context, r ListQuotasRequest) (QuotasReply, error) {
	return get[QuotasReply](ctx, c, "ListQuotas", r)
}

// GetQuota returns the usage and quotas of one user.
func (c *Client) GetQuota(ctx context.Context, r QuotaRequest) (QuotaReply, error) {
	return get[QuotaReply](ctx, c, "GetQuota", r)
}

// LimitFileRequest is the request of [Client.LimitFile]. The zero Limit removes the limit.
type LimitFileRequest struct {
	User string
	File string
	Limit
}

// LowerLimitRequest is the request of [Client.LowerLimit]. The rates are those of [Limit]. A rate
// that is 0, or higher than the current one, has no effect.
type LowerLimitRequest struct {
	User      string
	File      string
	IOPS      uint64
	Bandwidth uint64

	// Adjustable sets rates that another such request can raise again. The cluster refuses rates above
	// the limit that was set without Adjustable.
	Adjustable bool
}

// Limit is the I/O rate limit that all clients of a volume share. Zero means unlimited.
type Limit struct {
	IOPS      uint64 `json:",omitempty"` // reads plus writes per second, at least 10
	Bandwidth uint64 `json:",omitempty"` // bytes read plus written per second, at least 1 MiB
	Burst     uint64 `json:",omitempty"` // seconds of unused allowance that an idle volume may accumulate, at most 3600
}

// SetQuotaRequest is the request of [Client.SetQuota]. If only one of Size and Used is set, the
// other quota is unchanged. If neither is set, both quotas are removed.
type SetQuotaRequest struct {
	For  string  // the user
	Size uint64  `query:"omitzero"` // limit on Quota.Size in GiB
	Used *uint64 // limit on Quota.Used in GiB; a pointer to 0 removes this quota
}

// ListQuotasRequest is the request of [Client.ListQuotas]. It has no parameters.
type ListQuotasRequest struct{}

// QuotaRequest is the request of [Client.GetQuota].
type QuotaRequest struct{ User string }

// QuotasReply is the reply of [Client.ListQuotas].
type QuotasReply struct {
	Reply
	Quotas []Quota // the usage and limits of each user
}

// QuotaReply is the reply of [Client.GetQuota].
type QuotaReply struct {
	Reply
	Quota Quota // the user's usage and limits
}

// Quota is a user's usage and limits.
type Quota struct {
	User string // the user's name
	Size uint64 // provisioned bytes: the sum of the user's volume sizes, with deleted ones after their first hour

	// Used is the space that the user's volumes and snapshots occupy, in bytes, counted as in
	// [Space]. A file shared by several volumes is split among them. It is nil while unknown.
	Used *uint64 `json:",omitempty"`

	// MaxSize is the quota on Size, or 0 for none. Beyond it the user cannot create or extend
	// volumes, snapshots or clones. Existing volumes remain writable.
	MaxSize uint64 `json:",omitempty"`

	// MaxUsed is the same kind of quota on Used. It is enforced about ten seconds after it is reached.
	MaxUsed uint64 `json:",omitempty"`
}
