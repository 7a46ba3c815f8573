package client

import (
	"fmt"
	"net/url"
	"reflect"
	"strings"
)

// The fields of a request are its parameters. What is left empty is not sent.
// Paths are absolute. User is the owner of what the request is about, or
// "root", who may do everything.

// CreateFileRequest makes a volume. Parents of File must exist.
type CreateFileRequest struct {
	User        string
	File        string
	Size        uint64 // GiB
	StripeUnit  uint64 // bytes, a multiple of 4 KiB that divides the chunk size; 0 if StripeCount is
	StripeCount uint64 // 1 to 64; 0 for no stripes
	PoolSet     string // default: the default poolset
}

// CreateDirRequest makes a directory.
type CreateDirRequest struct {
	User string
	File string
}

// DeleteFileRequest deletes a volume or an empty directory.
type DeleteFileRequest struct {
	User string
	File string
}

// ListFileRequest asks for the volume or directory File, or else for the entries of the
// directory Dir, sorted by name. These are what belongs to the user, and the directories of
// others that lead to something of the user's. Root and administrators see everything.
type ListFileRequest struct {
	User string
	Dir  string
	File string
	Page
}

// RenameRequest gives a volume another path.
type RenameRequest struct {
	User        string
	File        string
	Destination string
}

// ExtendRequest makes a volume larger.
type ExtendRequest struct {
	User string
	File string
	Size uint64 // GiB
}

// RestoreFileRequest takes a deleted volume out of /RecycleBin, back to where
// it was.
type RestoreFileRequest struct {
	User string
	File string // in /RecycleBin
}

// ChildrenRequest asks for the clones that read from a volume's snapshots, or
// from the one with a Name.
type ChildrenRequest struct {
	User string
	File string
	Name string
}

// CreateSnapshotRequest takes a snapshot.
type CreateSnapshotRequest struct {
	User   string
	File   string
	Name   string
	MadeBy Maker // ByUser or ByBackup
}

// CreateSnapshotsRequest takes snapshots of several volumes at one moment.
type CreateSnapshotsRequest struct {
	User     string
	Snapshot []string // each as PATH@NAME
}

// DeleteSnapshotRequest deletes the snapshot Name of the volume File, or else
// that with a UUID, which must belong to File if that is set.
type DeleteSnapshotRequest struct {
	User string
	File string
	Name string
	UUID string
	Held bool // also if somebody holds it
}

// CancelSnapshotRequest cancels a snapshot that is not finished.
type CancelSnapshotRequest struct {
	User string
	File string
	UUID string
}

// SnapshotInfoRequest asks for the snapshot with a UUID (which must belong to
// File if that is set), or else for that with a Name of the volume File, or
// else for all of the volume File, or else for all of the user. Those that the system made are in
// the list of a volume only if Made is set, and not in that of a user.
type SnapshotInfoRequest struct {
	User string
	File string
	Name string
	UUID string
	Made bool
	Page
}

// SnapshotListRequest asks for all users' snapshots that match; Made is as in SnapshotInfoRequest.
type SnapshotListRequest struct {
	User   string
	UUID   string
	File   string
	Status *SnapshotStatus
	Made   bool
	Page
}

// CloneRequest makes a volume with the content of the snapshot Name of the volume File. The
// volume is a lazy clone: it can be used at once, and reads from the snapshot until it is
// flattened.
//
// Without File and Name, the content is that of Source: the UUID of a snapshot, or the path of
// a volume, for its present content. Unless Lazy is set, flattening then starts by itself.
type CloneRequest struct {
	User        string
	File        string
	Name        string
	Readonly    bool // only with File and Name
	Source      string
	Lazy        bool // only with Source
	Destination string
	Poolset     string // default: that of the volume, and no other is supported
}

// RecoverRequest makes a volume's content that of the snapshot Name of the
// volume File, or else that of the snapshot with the UUID Source, which must
// belong to the volume Destination.
type RecoverRequest struct {
	User        string
	File        string
	Name        string
	Source      string
	Destination string // only with Source
	Lazy        bool   // only with Source, and only remembered: it is done at once

	// Undo is how long a snapshot keeps what the volume was before, in seconds: 0 frees that at
	// once, nil means as long as the cluster is set to, which is a day unless somebody changed it.
	Undo *uint64
}

// FlattenRequest makes the clone File, or else that with the task UUID,
// independent of what it was cloned from.
type FlattenRequest struct {
	User string
	File string
	UUID string
}

// CloneTasksRequest asks for the user's task with a UUID, or else for those of
// the volume File, or else for all.
type CloneTasksRequest struct {
	User string
	UUID string
	File string
	Page
}

// CleanCloneTaskRequest removes the record of a finished task.
type CleanCloneTaskRequest struct {
	User string
	UUID string
}

// CloneTaskListRequest asks for all users' tasks that match.
type CloneTaskListRequest struct {
	User        string
	UUID        string
	Source      string
	Destination string
	Status      *TaskStatus
	Type        *TaskType
	Page
}

// CloneRefStatusRequest asks whether clones depend on a volume.
type CloneRefStatusRequest struct {
	User   string
	Source string // path
}

// FamilyRequest asks for the family of a volume.
type FamilyRequest struct {
	User string
	File string
}

// version is the API generation that the client announces.
const version = "1.5"

// encode returns the query string of a request. Zero and false are values, so numbers and bools
// are always sent unless the field is tagged query:"omitzero". Empty strings and nil pointers are
// omitted.
func encode(action string, request any) string {
	query := "Action=" + action + "&Version=" + version
	v := reflect.ValueOf(request)
	for _, field := range reflect.VisibleFields(v.Type()) {
		value := v.FieldByIndex(field.Index)
		kind := field.Type.Kind()
		optional := kind == reflect.String || kind == reflect.Pointer || field.Tag.Get("query") == "omitzero"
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

// escape is url.QueryEscape for a server to which a plus is a plus.
func escape(value string) string {
	return strings.ReplaceAll(url.QueryEscape(value), "+", "%20")
}
