package client

import "context"

// GetAttachments returns the attachments of a volume and of its snapshots.
func (c *Client) GetAttachments(ctx context.Context, r VolumeAttachmentsRequest) (VolumeAttachmentsReply, error) {
	return get[VolumeAttachmentsReply](ctx, c, "GetAttachments", r)
}

// VolumeAttachmentsRequest is the request of [Client.GetAttachments].
type VolumeAttachmentsRequest struct {
	User string
	File string // empty for all of the user's volumes
}

// VolumeAttachmentsReply is the reply of [Client.GetAttachments].
type VolumeAttachmentsReply struct {
	Reply
	Attachments []Attachment // the gateways' attachments of the volume and its snapshots
}
