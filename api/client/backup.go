package client

import "context"

// GetBackup returns a consistent copy of the cluster's metadata. It contains no volume data. Only
// administrators may call it.
func (c *Client) GetBackup(ctx context.Context, r GetBackupRequest) (BackupReply, error) {
	return get[BackupReply](ctx, c, "GetBackup", r)
}

// GetBackupRequest is the request of [Client.GetBackup]. It has no parameters.
type GetBackupRequest struct{}

// BackupReply is the reply of [Client.GetBackup].
type BackupReply struct {
	Reply
	File []byte // gzip-compressed input for "localsnap cluster restore"
}
