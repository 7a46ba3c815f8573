package client

import (
	"fmt"
	"net/url"
	"reflect"
	"strings"
)

// CreateFileRequest is the request of [Client.CreateFile]. The parent directory of File must exist.
type CreateFileRequest struct {
	User        string
	File        string
	Size        uint64 `query:"or=Bytes"` // GiB
	Bytes       uint64 `query:"omitzero"` // instead of Size: a multiple of 4 KiB, at least 64 KiB
	StripeUnit  uint64 // bytes; a multiple of 4 KiB that divides the chunk size, or 0 for no striping
	StripeCount uint64 // 1 to 64, or 0 for no striping
	PoolSet     string // empty means "default"
	Encrypted   bool   `query:"omitzero"` // the size must then include EncryptionHeader
}

// CreateDirRequest is the request of [Client.CreateDir].
type CreateDirRequest struct {
	User string
	File string

	Owner string `query:"omitzero" since:"17"` // owns the directory instead of User; only for an administrator or that user's manager
}

// DeleteFileRequest is the request of [Client.DeleteFile] and [Client.Remove].
type DeleteFileRequest struct {
	User string
	File string
	// Deferred accepts a volume that has snapshots or unflattened clones. The volume keeps its path,
	// rejects writers, and is deleted after the last of them. [Client.RestoreFile] cancels that.
	Deferred bool

	// ID, if set, is the FileInfo.ID of the volume to delete. The request fails with [InvalidStatus] if
	// File is another one.
	ID string `query:"omitzero"`

	// Permanent bypasses /RecycleBin. It requires ID.
	Permanent bool `query:"omitzero" since:"11"`

	// Images also deletes the images of an image volume. [Client.RestoreFile] brings the newest one back.
	Images bool `query:"omitzero" since:"14"`
}

// ListFileRequest selects the volume or directory File, or else the entries of the directory Dir,
// sorted by name. Users see their own entries and the directories that lead to them. Root and
// administrators see all entries.
type ListFileRequest struct {
	User string
	Dir  string
	File string
	Page

	ID string // selects a volume by its FileInfo.ID, instead of File or Dir

	// After is a path in Dir, which need not exist. The page then begins with the next one. See [Client.Files].
	After string `since:"11"`
}

// RenameRequest is the request of [Client.Rename].
type RenameRequest struct {
	User        string
	File        string
	Destination string
}

// ExtendRequest is the request of [Client.Extend].
type ExtendRequest struct {
	User  string
	File  string
	Size  uint64 `query:"or=Bytes"` // new size in GiB
	Bytes uint64 `query:"omitzero"` // instead of Size; see CreateFileRequest
}

// RestoreFileRequest is the request of [Client.RestoreFile].
type RestoreFileRequest struct {
	User string
	File string // the volume's path in /RecycleBin
}

// ChildrenRequest selects the clones of the snapshot Name of the volume File or, without Name, the
// clones of the volume and of all its snapshots.
type ChildrenRequest struct {
	User string
	File string
	Name string

	// These select a page of each of the reply's two lists. Without Limit, the lists are complete.
	Limit  uint64 `query:"omitzero" since:"11"`
	Offset uint64 `query:"omitzero" since:"11"`
}

// CreateSnapshotRequest is the request of [Client.CreateSnapshot].
type CreateSnapshotRequest struct {
	User   string
	File   string
	Name   string
	MadeBy Maker // ByUser or ByBackup

	// AnySize declares that a backup program handles sizes that are not whole GiB. Without it, the
	// snapshot of such a volume is refused if MadeBy is ByBackup.
	AnySize bool `query:"omitzero"`
}

// CreateSnapshotsRequest is the request of [Client.CreateSnapshots].
type CreateSnapshotsRequest struct {
	User     string
	Snapshot []string // 1 to 64 names of the form PATH@NAME, each of a different volume
}

// DeleteSnapshotRequest selects the snapshot Name of the volume File, or else the snapshot with the
// given UUID, which must belong to File if File is set.
type DeleteSnapshotRequest struct {
	User string
	File string
	Name string
	UUID string
	Held bool // delete it even if it has holds

	// Deferred accepts a snapshot that has clones. Its name is free at once, and its data stays until the last
	// clone is purged or flattened.
	Deferred bool `query:"omitzero" since:"11"`
}

// CancelSnapshotRequest is the request of [Client.CancelSnapshot].
type CancelSnapshotRequest struct {
	User string
	File string
	UUID string
}

// SnapshotInfoRequest selects snapshots by the first of these that is set: UUID (the snapshot must
// belong to File, if File is set), Name together with File, File, or User.
type SnapshotInfoRequest struct {
	User string
	File string
	Name string
	UUID string
	Made bool // when listing a volume, include snapshots made by schedules, rollbacks and backups
	Page
}

// SnapshotListRequest is a filter for [Client.GetFileSnapshotList]. Empty fields match everything.
// Made includes the snapshots of schedules, rollbacks and backups, also without File.
type SnapshotListRequest struct {
	User   string `user:"filter"`
	UUID   string
	File   string
	Status *SnapshotStatus
	Made   bool
	Page
}

// CloneRequest is the request of [Client.Clone]. It has two forms.
//
// With File and Name, it creates a lazy clone of that snapshot. The clone is usable immediately and
// reads from the snapshot until it is flattened.
//
// Otherwise it clones Source, which is the UUID of a snapshot or the path of a volume, meaning its
// current content. Flattening then starts automatically unless Lazy is set.
type CloneRequest struct {
	User        string
	File        string
	Name        string
	Readonly    bool // only with File and Name
	Source      string
	Lazy        bool `query:"with=Source"` // only with Source
	Destination string
	Poolset     string // must be empty or the source's poolset

	// A repeated request changes neither of these.
	Label     string `since:"11"`                  // see Client.LabelFile
	ExpiresIn uint64 `query:"omitzero" since:"11"` // see SetExpiryRequest

	// Disposable lets the clone expire even if it has clients or snapshots. It requires ExpiresIn.
	Disposable bool `query:"omitzero" since:"12"`

	// Newest replaces Name. It selects the newest snapshot of File that is shared by or with User.
	// A later call with the same Destination fails with [Exists] if a newer snapshot has been shared since.
	Newest bool `query:"omitzero" since:"12"`

	// Image replaces Name too. For the owner, it selects the newest snapshot that a user or a save has made. For a
	// guest, it is like Newest.
	Image bool `query:"omitzero" since:"13"`

	// Private makes a disposable clone the private copy of one job. It bypasses /RecycleBin, and expires as soon as its
	// exclusive reservation ends.
	Private bool `query:"omitzero" since:"13"`

	// LocalWrites declares that the job keeps its writes on its runner, so the private copy lacks them. Only the job's
	// exclusive reservation can open such a copy, and no request can keep its content. It requires Private.
	LocalWrites bool `query:"omitzero" since:"14"`

	// The clone gets its size and its schedule in the step that creates it. A repeated request changes neither.
	Size  uint64 `query:"omitzero" since:"17"` // in GiB, at least that of the source; 0 for the source's size
	Bytes uint64 `query:"omitzero" since:"17"` // instead of Size; see CreateFileRequest
	Every uint64 `query:"omitzero" since:"17"` // see SetScheduleRequest; requires Keep, and excludes ExpiresIn
	Keep  string `since:"17"`                  // see SetScheduleRequest; requires Every
	At    string `since:"17"`                  // see SetScheduleRequest; requires Every
}

// RecoverRequest selects the snapshot Name of the volume File, or else the snapshot whose UUID is
// Source, which must belong to the volume Destination.
type RecoverRequest struct {
	User        string
	File        string
	Name        string
	Source      string
	Destination string // required with Source; beside File, it must be equal to that
	Lazy        bool   // only with Source; recorded in the task but has no effect

	// Undo is the time, in seconds, for which a snapshot retains the content from before the
	// rollback. Zero frees that content immediately. Nil means the cluster's setting, one day by
	// default.
	Undo *uint64
}

// CheckRecoverRequest selects the snapshot Name of the volume File.
type CheckRecoverRequest struct {
	User string
	File string
	Name string
}

// FlattenRequest selects the clone File, or else the clone whose task has the given UUID.
type FlattenRequest struct {
	User string
	File string
	UUID string
}

// CloneTasksRequest selects the task with the given UUID, or else the tasks of the volume File, or
// else all of the user's tasks.
type CloneTasksRequest struct {
	User string
	UUID string
	File string
	Page
}

// CleanCloneTaskRequest is the request of [Client.CleanCloneTask].
type CleanCloneTaskRequest struct {
	User string
	UUID string
}

// CloneTaskListRequest is a filter for [Client.GetCloneTaskList]. Empty fields match everything.
type CloneTaskListRequest struct {
	User        string `user:"filter"`
	UUID        string
	Source      string
	Destination string
	Status      *TaskStatus
	Type        *TaskType
	Page
}

// CloneRefStatusRequest is the request of [Client.GetCloneRefStatus].
type CloneRefStatusRequest struct {
	User   string
	Source string // path of a volume
}

// FamilyRequest is the request of [Client.GetFamily].
type FamilyRequest struct {
	User string
	File string
}

// version is the API generation that the client announces.
const version = "1.5"

// encode returns the query string of a request. Zero and false are values, so numbers and bools
// are always sent unless the field is tagged query:"omitzero", or query:"or=FIELD" while FIELD is set.
// Empty strings and nil pointers are omitted, and so is a field with the tag query:"with=FIELD" while FIELD is not set.
func encode(action string, request any) string {
	query := "Action=" + action + "&Version=" + version
	v := reflect.ValueOf(request)
	for _, field := range reflect.VisibleFields(v.Type()) {
		value := v.FieldByIndex(field.Index)
		kind := field.Type.Kind()
		optional := kind == reflect.String || kind == reflect.Pointer || field.Tag.Get("query") == "omitzero"
		if other, ok := strings.CutPrefix(field.Tag.Get("query"), "or="); ok {
			optional = !v.FieldByName(other).IsZero()
		}
		if other, ok := strings.CutPrefix(field.Tag.Get("query"), "with="); ok && v.FieldByName(other).IsZero() {
			continue
		}
		if field.Anonymous || optional && value.IsZero() {
			continue
		}
		if list, ok := value.Interface().([]string); ok {
			for i, text := range list {
				query += fmt.Sprintf("&%s.%d=%s", field.Name, i+1, escape(text))
			}
			continue
		}
		text := fmt.Sprint(reflect.Indirect(value))
		query += "&" + field.Name + "=" + escape(text)
	}
	return query
}

// escape is url.QueryEscape, but encodes a space as %20 because the server can read "+" literally.
func escape(value string) string {
	return strings.ReplaceAll(url.QueryEscape(value), "+", "%20")
}
