package client

import (
	"context"
	"fmt"
	"time"

	"github.com/google/uuid"
)

// GetBackup returns a consistent copy of the cluster's metadata. It contains no volume data. Only
// administrators may call it. A large cluster needs longer than one request may last: see [CollectBackup].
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

// GetBackupPart returns a part of a copy of the metadata. Only administrators may call it.
func (c *Client) GetBackupPart(ctx context.Context, r GetBackupPartRequest) (BackupPartReply, error) {
	return get[BackupPartReply](ctx, c, "GetBackupPart", r)
}

// GetBackupPartRequest is the request of [Client.GetBackupPart].
type GetBackupPartRequest struct {
	ID   string // a new UUID for each copy
	Part int    // from 0
}

// BackupPartReply is the reply of [Client.GetBackupPart].
type BackupPartReply struct {
	Reply
	Parts int    // of the whole copy; 0 if it is not ready, so that the caller must ask again
	Data  []byte `json:",omitempty"` // the bytes of the requested part
}

const (
	// maxBackupWait bounds the wait for one part. That for the first includes the copies of other clients.
	maxBackupWait = time.Hour
	// maxBackupCopies is how many copies CollectBackup begins before it gives up.
	maxBackupCopies = 3
)

// CollectBackup returns the File of a [BackupReply], however large it is. It calls part for each request of
// [Client.GetBackupPart], and begins again if the leader changes. If a server lacks that action, it calls whole instead,
// which stands for [Client.GetBackup]. So it can also save the metadata of an old cluster before its upgrade.
func CollectBackup(part func(GetBackupPartRequest) (BackupPartReply, error), whole func() (BackupReply, error)) (file []byte, err error) {
	for range maxBackupCopies {
		file, err = collectParts(part)
		if !Refused(err, NotExist) {
			break
		}
	}

	if Refused(err, BadRequest) {
		reply, err := whole()
		return reply.File, err
	}
	return file, err
}

// collectParts receives all parts of one new copy.
func collectParts(part func(GetBackupPartRequest) (BackupPartReply, error)) (file []byte, err error) {
	request := GetBackupPartRequest{ID: uuid.NewString()}
	for advanced := time.Now(); time.Since(advanced) < maxBackupWait; {
		reply, err := part(request)
		if err != nil {
			return nil, err
		}
		if reply.Parts == 0 { // the server has waited before this reply
			continue
		}

		file = append(file, reply.Data...)
		request.Part++
		advanced = time.Now()
		if request.Part >= reply.Parts {
			return file, nil
		}
	}
	return nil, fmt.Errorf("the leader has not made a backup of the metadata within %v: check it with localsnap doctor", maxBackupWait)
}
