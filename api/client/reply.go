package client

// Reply holds the fields common to all replies.
type Reply struct {
	Code      Code   // "0" for success, or else the negative code of the failure
	Message   string // the fixed text of Code
	RequestID string `json:"RequestId"`  // identifies the request in the servers' logs
	Detail    string `json:",omitempty"` // explains a failure
	Warnings  string `json:",omitempty"` // facts that the caller should know; those about the volume come last
	Repeated  bool   `json:",omitempty"` // with the code -19: an earlier request with the same parameters has created the object
	Suspended bool   `json:",omitempty"` // the token is refused until Client.AcceptRestoredAccess

	DeletedUser string `json:",omitempty"` // with the code -7: the caller, or the tenant for which it acts, is being deleted
}

// Head returns r. Through embedding, it gives access to the common fields of any reply.
func (r *Reply) Head() *Reply { return r }

// UUIDReply is the reply of CreateSnapshot, with the snapshot's UUID, and of Clone and Recover,
// with the task's UUID.
type UUIDReply struct {
	Reply
	UUID string // of the new snapshot or task
}

// CloneReply is the reply of [Client.CloneVolume] and [Client.ResetClone].
type CloneReply struct {
	Reply
	UUID string // of the task
	ID   string // the clone's FileInfo.ID
}

// FilesReply is the reply of [Client.ListFile] and [Client.Children].
type FilesReply struct {
	Reply
	TotalCount int        // length of the whole list, regardless of Limit and Offset
	FileInfos  []FileInfo // the requested page of the volumes and directories

	// Deleted is set only by Children. It lists the dependent clones in /RecycleBin, which do not
	// count toward TotalCount. Deleting the snapshot or its volume destroys them permanently.
	Deleted []FileInfo `json:",omitempty"`

	GuestClones GuestClones `json:",omitzero"` // set only by Children
}

// FileInfo describes a volume or directory.
type FileInfo struct {
	File        string     // full path
	User        string     // owner
	Type        FileType   // whether it is a volume or a directory
	Time        uint64     // creation time in microseconds since the Unix epoch
	FileLength  uint64     // size in bytes
	StripeUnit  uint64     // the bytes of a stripe in one chunk; 0 without striping
	StripeCount uint64     // the number of chunks across which a stripe runs; 0 without striping
	Status      FileStatus // whether it still depends on a parent snapshot
	Readonly    bool       // clients cannot write to it
	Progress    int        // percent flattened: 0 while Unflattened, 100 when FileDone

	Poolset string `json:",omitempty"` // pool that stores the volume; empty for the default pool

	Mark     Mark              `json:",omitempty"` // set while the volume's content is incomplete
	Health   VolumeHealth      `json:",omitempty"` // whether it serves I/O; only in the reply of ListFile
	Risk     string            `json:",omitempty"` // why Health is VolumeAtRisk
	DataLost bool              `json:",omitempty"` // part of the volume was lost with a disk, and returns I/O errors
	Schedule *SnapshotSchedule `json:",omitempty"` // its snapshot schedule; nil if it has none
	Label    string            `json:",omitempty"` // its label; see Client.LabelFile
	Group    string            `json:",omitempty"` // the name of its group; see Client.GroupFile
	Deleting bool              `json:",omitempty"` // its deletion is deferred; see DeleteFileRequest.Deferred

	Mismatch Mismatch `json:",omitempty"` // set if the volume has changed in a way that the restored metadata lacks
	Rescued  bool     `json:",omitempty"` // clients may read it despite its Mismatch; see Client.Rescue

	// Expires is when a clone moves to /RecycleBin, in microseconds since the Unix epoch; see [Client.SetExpiry].
	Expires uint64 `json:",omitempty"`
	// ExpiryPostponed says why the clone cannot be deleted, although that time has passed.
	ExpiryPostponed string `json:",omitempty"`
	// Disposable means that the clone expires even if it has clients or snapshots.
	Disposable bool `json:",omitempty"`
	// SkipsBackup means that a backup of all volumes, or of a directory, leaves this disposable clone out.
	SkipsBackup bool `json:",omitempty"`

	Private       bool         `json:",omitempty"` // it is the private copy of one job; see CloneRequest
	LocalWrites   bool         `json:",omitempty"` // its job keeps its writes on the runner; for a draft, see Image.Draft
	Image         *ImageVolume `json:",omitempty"` // its images and its draft; nil for an ordinary volume
	ImagesPending bool         `json:",omitempty"` // it becomes an image volume at its activation; see EnableImagesRequest.AtActivation

	Protection Protection `json:",omitempty"` // its protection against deletion; see Client.ProtectFile

	HasShares bool `json:",omitempty"` // one of its snapshots is shared; see Client.ShareSnapshot
	FromShare bool `json:",omitempty"` // it was cloned through a share

	// PurgedBy is when a volume in /RecycleBin is purged at the latest, in microseconds since the Unix epoch.
	// Time in which the cluster is off postpones it. It is set only by ListFile, and is 0 for a volume that a restore
	// of the metadata keeps there.
	PurgedBy uint64 `json:",omitempty"`
	// DeletedFrom is the path to which such a volume is restored. It is set only by ListFile.
	DeletedFrom string `json:",omitempty"`

	PersistentVolume *PersistentVolume `json:",omitempty"` // its settings in Kubernetes; see Client.SetPersistentVolume

	Encrypted bool `json:",omitempty"` // clients encrypt it with LUKS, so FileLength includes a header of 16 MiB
	PlainText bool `json:",omitempty"` // it is Encrypted and has data, but the leader has found no LUKS header

	Limit *Limit `json:",omitempty"` // I/O rate limit; nil if there is none
	// BindingLimit accompanies Limit. The owner can raise an adjustable rate up to it, where 0 means unlimited.
	BindingLimit *Limit `json:",omitempty"`
	Space        *Space `json:",omitempty"` // space used by the volume and its snapshots; nil while unknown
	ID           string `json:",omitempty"` // identifies the volume across renames; unique across clusters

	// Origin is set once a clone's flatten has begun. The clone may then share blocks with its oldest ancestor, and with that
	// one's other descendants. It is the ID of that ancestor. Once that is purged or moved, it is another
	// text that those clones have in common.
	Origin string `json:",omitempty"`

	Backup   *BackupState `json:",omitempty"` // its last backup; only from ListFile and ListOverdueBackups; nil while no backups are expected of its owner
	Move     *VolumeMove  `json:",omitempty"` // its unfinished move, without Node, Note and Failure; only from ListFile
	Restored *Restored    `json:",omitempty"` // set for a volume that was restored from a catalog
}

// FileType distinguishes volumes from directories.
type FileType int

const (
	Volume      FileType = 0 // a volume
	Directory   FileType = 1 // a directory
	UnknownFile FileType = 2 // never sent
)

// FileStatus reports whether a volume depends on the snapshot that it was cloned from.
type FileStatus int

const (
	FileDone    FileStatus = 0 // an independent volume
	Flattening  FileStatus = 1 // a clone that is becoming independent
	Unflattened FileStatus = 2 // a clone that still reads from its parent
)

// SnapshotsReply is the reply of [Client.GetFileSnapshotInfo], [Client.GetFileSnapshotList] and
// [Client.CreateSnapshots].
type SnapshotsReply struct {
	Reply
	TotalCount int        // length of the whole list, regardless of Limit and Offset
	Snapshots  []Snapshot // the selected or created snapshots
}

// Snapshot describes a read-only, point-in-time image of a volume.
type Snapshot struct {
	UUID       string         // identifies the snapshot
	User       string         // owner of the volume
	File       string         // path of the volume
	SeqNum     uint64         // increases with each snapshot of the volume
	Name       string         // unique among the snapshots of its volume
	Time       uint64         // creation time in microseconds since the Unix epoch
	FileLength uint64         // size in bytes
	Status     SnapshotStatus // whether it is usable
	Progress   int            // percent deleted while SnapshotDeleting, otherwise 100

	Holds  []Hold `json:",omitempty"` // unexpired holds
	MadeBy Maker  `json:",omitempty"` // the feature that has taken it; empty for a user's snapshot

	Encrypted bool `json:",omitempty"` // clients encrypt it with LUKS, as in FileInfo

	// See Client.ShareSnapshot. A user other than the owner sees no further users, no Holds and no SeqNum.
	SharedWith    []string `json:",omitempty"` // the users that may clone it
	SharedWithAll bool     `json:",omitempty"` // all users may clone it

	// LimitsHeirs means that the next image inherits only the guests in Heirs, because a withdrawn image lacked the others.
	LimitsHeirs bool     `json:",omitempty"`
	Heirs       []string `json:",omitempty"`

	// ShareSuspended means that some guests, or the guest that asks, must wait for [Client.AcceptRestoredAccess].
	ShareSuspended bool `json:",omitempty"`

	Saved    bool `json:",omitempty"` // a save has made it, so later saves delete it
	Doubtful bool `json:",omitempty"` // the image must be confirmed after a restore of the metadata; see Client.ConfirmImage
}

// SnapshotStatus is the state of a snapshot. Servers send only SnapshotDone, SnapshotDeleting, and SnapshotError
// for a snapshot whose content a restore of the metadata has found to be gone. The other values exist for compatibility.
type SnapshotStatus int

const (
	SnapshotDone          SnapshotStatus = 0 // it is usable
	SnapshotPending       SnapshotStatus = 1 // never sent
	SnapshotDeleting      SnapshotStatus = 2 // it is being deleted
	SnapshotErrorDeleting SnapshotStatus = 3 // never sent
	SnapshotCanceling     SnapshotStatus = 4 // never sent
	SnapshotError         SnapshotStatus = 5 // its content is lost, because it was deleted after the restored metadata was saved
)

// TasksReply is the reply of [Client.GetCloneTasks] and [Client.GetCloneTaskList].
type TasksReply struct {
	Reply
	TotalCount int        // length of the whole list, regardless of Limit and Offset
	TaskInfos  []TaskInfo // the requested page of the tasks
}

// TaskInfo is the record of a clone or rollback.
type TaskInfo struct {
	UUID       string     // identifies the task
	User       string     // user that requested the task
	File       string     // path of the volume that is created or rolled back
	Src        string     // source: UUID of a snapshot, or path of a volume
	TaskType   TaskType   // whether it is a clone or a rollback
	TaskStatus TaskStatus // how far it has come
	Time       uint64     // creation time in microseconds since the Unix epoch
	IsLazy     bool       // the request had Lazy, so it started no flatten
	FileType   SourceType // kind of Src
	NextStep   int        // 4 (StepRecoverChunk) while the volume still reads from its source, or else 8 (StepEnd)
	Progress   int        // percent done

	Undo string `json:",omitempty"` // name of the snapshot that holds the content from before a rollback

	// SrcName is the current name of the snapshot Src, as PATH@NAME. It is empty once that is deleted.
	SrcName string `json:",omitempty"`
}

// TaskType distinguishes clones from rollbacks.
type TaskType int

const (
	TaskClone   TaskType = 0 // a clone
	TaskRecover TaskType = 1 // a rollback
)

// TaskStatus is the state of a task. Servers send only TaskDone, TaskCloning (while flattening) and
// TaskMetaInstalled; the other values exist for compatibility.
type TaskStatus int

const (
	TaskDone          TaskStatus = 0 // it has finished
	TaskCloning       TaskStatus = 1 // the clone is being flattened
	TaskRecovering    TaskStatus = 2 // never sent
	TaskCleaning      TaskStatus = 3 // never sent
	TaskErrorCleaning TaskStatus = 4 // never sent
	TaskError         TaskStatus = 5 // never sent
	TaskRetrying      TaskStatus = 6 // never sent
	TaskMetaInstalled TaskStatus = 7 // a lazy clone that is usable but not flattened
)

// Values of [TaskInfo.NextStep]. The original service numbers nine steps. The other seven take no
// time here, so they are never reported.
const (
	StepRecoverChunk = 4 // the volume exists and still reads from its source
	StepEnd          = 8
)

// SourceType is the kind of object that a task reads from.
type SourceType int

const (
	FromVolume   SourceType = 0 // a volume's current content
	FromSnapshot SourceType = 1 // a snapshot
)

// RefStatusReply is the reply of [Client.GetCloneRefStatus].
type RefStatusReply struct {
	Reply
	RefStatus     RefStatus   // whether clones depend on the volume
	TotalCount    int         // the length of CloneFileInfo
	CloneFileInfo []CloneFile // always empty, because servers never send RefUnchecked
}

// RefStatus reports whether clones depend on a volume.
type RefStatus int

const (
	Unreferenced RefStatus = 0 // no clone reads from the volume
	Referenced   RefStatus = 1 // a clone reads from the volume
	RefUnchecked RefStatus = 2 // referenced if any volume in CloneFileInfo exists; never sent
)

// CloneFile is a clone that may depend on a volume.
type CloneFile struct {
	User  string // owner of the clone
	File  string // path of the clone
	Inode uint64 // its inode number, as in Curve
}

// FamilyReply is the reply of [Client.GetFamily]. Family lists the volume's ancestors, most distant
// first, then the volume, then its descendants, each after its parent.
type FamilyReply struct {
	Reply
	Family []Relative // the volume's ancestors, then the volume, then its descendants
	More   bool       // descendants beyond the first 200 were omitted

	GuestClones GuestClones `json:",omitzero"`  // of the volume itself
	Flattened   bool        `json:",omitempty"` // the volume was created as a clone, and no longer has a parent
}

// Relative is a volume and the snapshot that it reads from. A Parent without a Name is a hidden
// snapshot: it was deleted if there is a Source, and otherwise taken when a volume was cloned directly.
type Relative struct {
	FileInfo
	Parent *Snapshot    `json:",omitempty"` // the snapshot that it reads from; nil if it belongs to another user
	Source *CloneSource `json:",omitempty"` // set if the parent was deleted, or belongs to another user
}

// CloneSource names the parent snapshot of a clone. After a share has ended, it has the name that the guest has cloned.
type CloneSource struct {
	File string `json:",omitempty"` // path of the snapshot's volume; empty if it is unknown
	Name string `json:",omitempty"` // name of the snapshot; empty if it is unknown

	Foreign bool `json:",omitempty"` // it belongs to another user
	Gone    bool `json:",omitempty"` // it was deleted or, if it is foreign, is not shared with the caller
}

// VolumeHealth tells whether a volume is available, and whether it would survive the loss of a machine.
type VolumeHealth string

// The values of VolumeHealth.
const (
	VolumeHealthy     VolumeHealth = "healthy"     // I/O would continue after the loss of any one machine
	VolumeAtRisk      VolumeHealth = "at-risk"     // it is available, but the loss of one machine can block it
	VolumeFull        VolumeHealth = "full"        // some writes fail for lack of space
	VolumeUnavailable VolumeHealth = "unavailable" // some I/O waits for drives
)
