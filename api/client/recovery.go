package client

import (
	"context"
	"strings"
	"time"
)

// RecordBackup records that a snapshot was backed up. The time of the snapshot becomes the time of
// its volume's last backup, unless a later one is recorded.
func (c *Client) RecordBackup(ctx context.Context, r RecordBackupRequest) error {
	return c.do(ctx, "RecordBackup", r, new(Reply))
}

// ExpectBackup sets the age at which a volume's last backup is overdue.
func (c *Client) ExpectBackup(ctx context.Context, r ExpectBackupRequest) error {
	return c.do(ctx, "ExpectBackup", r, new(Reply))
}

// ListOverdueBackups returns a page of the volumes whose backup is overdue. Only administrators may
// call it.
func (c *Client) ListOverdueBackups(ctx context.Context, r OverdueBackupsRequest) (OverdueBackupsReply, error) {
	return get[OverdueBackupsReply](ctx, c, "ListOverdueBackups", r)
}

// GetDeletions returns a page of the volumes that had a backup and were deleted permanently.
func (c *Client) GetDeletions(ctx context.Context, r DeletionsRequest) (DeletionsReply, error) {
	return get[DeletionsReply](ctx, c, "GetDeletions", r)
}

// ListFreedNames returns a page of the names that deletions of users have freed. Only administrators may call it.
func (c *Client) ListFreedNames(ctx context.Context, r FreedNamesRequest) (FreedNamesReply, error) {
	return get[FreedNamesReply](ctx, c, "ListFreedNames", r)
}

// ChangeOwner gives a directory, or a volume with its snapshots, to another user. Only
// administrators may call it.
func (c *Client) ChangeOwner(ctx context.Context, r ChangeOwnerRequest) error {
	return c.do(ctx, "ChangeOwner", r, new(Reply))
}

// CreateStandby creates a standby volume, marks it as Restoring, and reserves it. See [Restored].
func (c *Client) CreateStandby(ctx context.Context, r CreateStandbyRequest) (Reservation, error) {
	reply, err := get[ReservationReply](ctx, c, "CreateStandby", r)
	return reply.Reservation, err
}

// BeginUpdate makes a reserved volume a standby volume and marks it as Restoring.
func (c *Client) BeginUpdate(ctx context.Context, r BeginUpdateRequest) error {
	return c.do(ctx, "BeginUpdate", r, new(Reply))
}

// CommitUpdate snapshots a standby volume, clears its mark, ends the reservation, and returns the
// UUID of the snapshot. It fails with [Occupied] until the gateway has closed the volume.
func (c *Client) CommitUpdate(ctx context.Context, r CommitUpdateRequest) (string, error) {
	reply, err := get[UUIDReply](ctx, c, "CommitUpdate", r)
	return reply.UUID, err
}

// CommitStaged completes several staged updates at once, or none of them; see
// [CommitUpdateRequest.Stage].
func (c *Client) CommitStaged(ctx context.Context, r CommitStagedRequest) error {
	return c.do(ctx, "CommitStaged", r, new(Reply))
}

// SetSourceDeleted records whether the source of a standby volume is deleted.
func (c *Client) SetSourceDeleted(ctx context.Context, r SetSourceDeletedRequest) error {
	return c.do(ctx, "SetSourceDeleted", r, new(Reply))
}

// ActivateStandby puts a complete standby volume into service, which starts its schedule.
func (c *Client) ActivateStandby(ctx context.Context, r ActivateStandbyRequest) error {
	return c.do(ctx, "ActivateStandby", r, new(Reply))
}

// BackupState describes the last backup of a volume.
type BackupState struct {
	Time    uint64 // of the snapshot that was backed up, in microseconds since the Unix epoch; 0 for none
	MaxAge  uint64 // seconds after Time, or after the volume's creation, at which it is Overdue; 0 for never
	Overdue bool   // the last backup is older than MaxAge allows
}

// Restored links a volume to the source volume whose backups it was restored from.
//
// A standby volume follows those backups. A client reserves it, calls [Client.BeginUpdate], writes
// the changes, and calls [Client.CommitUpdate]. A rollback to Snapshot discards an interrupted update.
type Restored struct {
	State    RestoreState // whether the volume is in service
	Cluster  string       // UUID of the source's cluster
	Source   string       // the source's FileInfo.ID
	Snapshot string       `json:",omitempty"` // UUID of the snapshot of the last completed update; it may be deleted
	Time     uint64       `json:",omitempty"` // of the backup in that snapshot, in microseconds since the Unix epoch
	Staged   string       `json:",omitempty"` // UUID of the snapshot of an update that awaits Client.CommitStaged

	SourceDeleted bool `json:",omitempty"` // the source is deleted, so a failover leaves the volume on standby
}

// RestoreState is the state of a restored volume.
type RestoreState string

const (
	Standby    RestoreState = "standby"     // its schedule does not run
	Active     RestoreState = "active"      // in service
	FailedOver RestoreState = "failed-over" // in service, and BeginUpdate requires Overwrite
)

// RecordBackupRequest is the request of [Client.RecordBackup].
type RecordBackupRequest struct {
	User string
	UUID string // of the snapshot
	// Healed is the time of the volume's last backup that found wrong blocks in its predecessor, in
	// microseconds since the Unix epoch; 0 for none.
	Healed uint64
}

// ExpectBackupRequest is the request of [Client.ExpectBackup].
type ExpectBackupRequest struct {
	User   string
	File   string
	MaxAge uint64 // seconds, from a minute to 10 years; 0 if the volume needs no backups
}

// OverdueBackupsRequest is the request of [Client.ListOverdueBackups].
type OverdueBackupsRequest struct{ Page }

// OverdueBackupsReply is the reply of [Client.ListOverdueBackups]. It is empty until some volume has
// a backup.
type OverdueBackupsReply struct {
	Reply
	TotalCount int        // length of the whole list, regardless of Limit and Offset
	FileInfos  []FileInfo // the volumes without a backup first
	Missing    int        // number of those
	Pending    int        // number of newer volumes, whose first backup is not overdue yet

	Doubtful      []DoubtfulBackups `json:",omitempty"` // those found in the last seven days, paged like FileInfos
	DoubtfulCount int               `json:",omitempty"` // length of that whole list
}

// DoubtfulBackups names the backups of a volume that may hold wrong blocks.
type DoubtfulBackups struct {
	File   string // path of the volume
	Before uint64 // time of the first backup that is correct again, in microseconds since the Unix epoch
}

// DoubtfulText describes r.Doubtful, as in "/db before 2026-12-20T03:00:00Z".
func (r OverdueBackupsReply) DoubtfulText() string {
	var all []string
	for _, d := range r.Doubtful {
		all = append(all, d.File+" before "+time.UnixMicro(int64(d.Before)).UTC().Format(time.RFC3339))
	}
	if r.DoubtfulCount > len(all) {
		all = append(all, "...")
	}
	return strings.Join(all, ", ")
}

// DeletionsRequest is the request of [Client.GetDeletions]. Root sees the deletions of all users.
type DeletionsRequest struct {
	User string
	From uint64 // DeletionsReply.Next of the previous page
}

// DeletionsReply is the reply of [Client.GetDeletions].
type DeletionsReply struct {
	Reply
	IDs  []string // FileInfo.ID of each volume, in the order of their deletion
	Next uint64   `json:",omitempty"` // From of the next page; 0 on the last page
}

// FreedNamesRequest is the request of [Client.ListFreedNames].
type FreedNamesRequest struct {
	From  string // the first name to return, such as FreedNamesReply.Next of the previous page
	Limit uint64 `query:"omitzero"` // number of names; 0 for the maximum of 5,000
}

// FreedNamesReply is the reply of [Client.ListFreedNames].
type FreedNamesReply struct {
	Reply
	Names []FreedName // sorted by name
	Next  string      `json:",omitempty"` // From of the next page; empty on the last page
}

// FreedName is a name that the deletion of a user has freed.
type FreedName struct {
	User string // the name, which another user may have by now
	Time uint64 // when it last became free, in microseconds since the Unix epoch
}

// ChangeOwnerRequest is the request of [Client.ChangeOwner].
type ChangeOwnerRequest struct {
	File  string
	Owner string
}

// CreateStandbyRequest is the request of [Client.CreateStandby].
type CreateStandbyRequest struct {
	User    string
	File    string
	Owner   string // must be User, unless that is root
	Cluster string // see Restored
	Source  string

	// The volume is a lazy clone of the snapshot with the UUID Parent. Without one it is empty, as
	// [CreateFileRequest] describes.
	Parent      string
	FromShare   bool   `query:"omitzero"` // FileInfo.FromShare of the source; only for root
	Size        uint64 `query:"or=Bytes"` // GiB
	Bytes       uint64 `query:"omitzero"` // instead of Size; see CreateFileRequest
	StripeUnit  uint64
	StripeCount uint64
	Poolset     string

	Machine string // see CreateReservationRequest
	Device  string
	Purpose string
}

// BeginUpdateRequest is the request of [Client.BeginUpdate].
type BeginUpdateRequest struct {
	User      string
	UUID      string // of the reservation
	Cluster   string // see Restored
	Source    string
	Size      uint64 `query:"or=Bytes"` // GiB; a smaller volume grows to it
	Bytes     uint64 `query:"omitzero"` // instead of Size; see CreateFileRequest
	Overwrite bool   // required unless the volume is Standby or Active
}

// CommitUpdateRequest is the request of [Client.CommitUpdate].
type CommitUpdateRequest struct {
	User      string
	UUID      string // of the reservation
	Time      uint64 // of the backup, in microseconds since the Unix epoch; the snapshot gets this time
	Size      uint64 `query:"or=Bytes"` // GiB; a larger volume shrinks to it, and must be zeroed beyond it
	Bytes     uint64 `query:"omitzero"` // instead of Size; see CreateFileRequest
	Readonly  bool   // make the volume read-only when it is activated
	Encrypted bool   `query:"omitzero"` // of the backup
	Deleting  bool   `query:"omitzero"` // defer the volume's deletion when it is activated, if it has clones

	// Base means that the content is that of an earlier snapshot, from which clones will be created.
	// The volume then stays marked. With Name, the snapshot is a user's, and takes that name from an earlier one.
	Base bool
	Name string

	// ImageTime is set if the source is an image volume. It is the time of the image that the backup has stored.
	// No newer snapshot then counts as the volume's content. A cluster before metadata format 14 ignores it.
	ImageTime uint64 `query:"omitzero"`

	// Stage leaves the volume marked, and its last update in place, until [Client.CommitStaged].
	Stage bool `query:"omitzero"`
}

// CommitStagedRequest is the request of [Client.CommitStaged].
type CommitStagedRequest struct {
	User     string
	Snapshot []string // 1 to 64 UUIDs that CommitUpdate has returned
}

// SetSourceDeletedRequest is the request of [Client.SetSourceDeleted].
type SetSourceDeletedRequest struct {
	User    string
	File    string
	Deleted bool // false if the source exists again
}

// ActivateStandbyRequest is the request of [Client.ActivateStandby].
type ActivateStandbyRequest struct {
	User     string
	File     string
	Failover bool // the new state is FailedOver instead of Active
}
