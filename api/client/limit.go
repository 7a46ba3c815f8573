package client

import "context"

// LimitFile says how fast the clients of a volume may go, from the next second on.
func (c *Client) LimitFile(ctx context.Context, r LimitFileRequest) error {
	return c.do(ctx, "LimitFile", r, new(Reply))
}

// SetQuota says how much the volumes of a user may have in all.
func (c *Client) SetQuota(ctx context.Context, r SetQuotaRequest) error {
	return c.do(ctx, "SetQuota", r, new(Reply))
}

// ListQuotas returns what each user has and may have.
func (c *Client) ListQuotas(ctx context.Context, r ListQuotasRequest) (QuotasReply, error) {
	return get[QuotasReply](ctx, c, "ListQuotas", r)
}

// GetQuota returns what the user has and may have.
func (c *Client) GetQuota(ctx context.Context, r QuotaRequest) (QuotaReply, error) {
	return get[QuotaReply](ctx, c, "GetQuota", r)
}

// LimitFileRequest limits a volume. What is left empty is not limited.
type LimitFileRequest struct {
	User string
	File string
	Limit
}

// Limit says how fast the clients of a volume may go together. Zeros mean that there is no
// limit.
type Limit struct {
	IOPS      uint64 `json:",omitempty"` // reads and writes per second
	Bandwidth uint64 `json:",omitempty"` // read and written per second
	Burst     uint64 `json:",omitempty"` // seconds for which a volume that was idle may go ahead of its limit
}

// SetQuotaRequest sets the quotas of a user. If only one of the two is set, the other one stays as
// it is. If none is, the user has none any more.
type SetQuotaRequest struct {
	For  string
	Size uint64  `query:"omitzero"` // GiB that volumes may have in all
	Used *uint64 // GiB that volumes and snapshots may take, see Quota.Used; 0: as much as the user likes
}

// ListQuotasRequest asks for the quotas of all users.
type ListQuotasRequest struct{}

// QuotaRequest asks for the quota of the user.
type QuotaRequest struct{ User string }

// QuotasReply answers ListQuotas.
type QuotasReply struct {
	Reply
	Quotas []Quota
}

// QuotaReply answers GetQuota.
type QuotaReply struct {
	Reply
	Quota Quota
}

// Quota is what a user has, and may have.
type Quota struct {
	User string
	Size uint64 // bytes that the user's volumes have in all, written or not

	// Used is what the user's volumes and snapshots take, in bytes, as Space counts them. What
	// several volumes have in one file is divided among them. It is nil while it is not known.
	Used *uint64 `json:",omitempty"`

	// MaxSize is the Size beyond which the user gets no new volumes, snapshots or clones, and no
	// larger ones. 0: there is none. What is there can be written all the same.
	MaxSize uint64 `json:",omitempty"`

	// MaxUsed is likewise of Used. It holds some ten seconds after that was reached.
	MaxUsed uint64 `json:",omitempty"`
}
