package client

import "context"

// ListTenantVolumes returns a page of the volumes of all users that match a pattern, except those in /RecycleBin. Only
// those users' manager and administrators may call it. [All] iterates over its pages.
func (c *Client) ListTenantVolumes(ctx context.Context, r TenantVolumesRequest) (TenantVolumesReply, error) {
	return get[TenantVolumesReply](ctx, c, "ListTenantVolumes", r)
}

// TenantVolumesRequest is the request of [Client.ListTenantVolumes].
type TenantVolumesRequest struct {
	ForUsers string `since:"18"` // a pattern such as "t-*"; see CreateTokenRequest
	Label    string // if set, selects the volumes with this label
	Page
}

// TenantVolumesReply is the reply of [Client.ListTenantVolumes].
type TenantVolumesReply struct {
	Reply
	TotalCount int        // length of the whole list, regardless of Limit and Offset
	Volumes    []Relative // the requested page, sorted by owner; each source appears as GetFamily shows it to that owner
}
