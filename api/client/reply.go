package client

// Reply is what all replies begin with, and all that most consist of.
type Reply struct {
	Code      Code
	Message   string
	RequestID string `json:"RequestId"`
	Detail    string `json:",omitempty"` // only with a failure
	Warnings  string `json:",omitempty"` // names the parameters that the server ignored
}

// Head returns the part that all replies have.
func (r *Reply) Head() *Reply { return r }

// UUIDReply answers CreateSnapshot, with the snapshot's UUID, and Clone and
// Recover, with that of their task.
type UUIDReply struct {
	Reply
	UUID string
}

// FilesReply answers ListFile and Children.
type FilesReply struct {
	Reply
	TotalCount int // without Limit and Offset
	FileInfos  []FileInfo

	// Deleted is set only by Children. It lists the dependent clones in /RecycleBin, which do not
	// count toward TotalCount. Deleting the snapshot or its volume destroys them permanently.
	Deleted []FileInfo `json:",omitempty"`
}

// FileInfo is a volume or directory.
type FileInfo struct {
	File        string // full path
	User        string // its owner
	Type        FileType
	Time        uint64 // of creation, microseconds since the epoch
	FileLength  uint64 // bytes
	StripeUnit  uint64 // bytes
	StripeCount uint64
	Status      FileStatus
	Readonly    bool
	Progress    int // percent: of the flattening while Flattening, 0 while Unflattened, else 100

	Mark     Mark              `json:",omitempty"` // says that the content of a volume is not whole
	Schedule *SnapshotSchedule `json:",omitempty"`

	Limit *Limit `json:",omitempty"` // how fast the clients of a volume may go; nil: as fast as they can
	Space *Space `json:",omitempty"` // what a volume takes with its snapshots; nil while that is not known
	ID    string `json:",omitempty"` // names a volume for good, whatever its path; no other has it, in any cluster
}

// FileType is the type of a FileInfo.
type FileType int

const (
	Volume      FileType = 0
	Directory   FileType = 1
	UnknownFile FileType = 2
)

// FileStatus tells how a volume stands to what it was cloned from.
type FileStatus int

const (
	FileDone    FileStatus = 0
	Flattening  FileStatus = 1
	Unflattened FileStatus = 2 // a clone that still reads from its parent
)

// SnapshotsReply answers GetFileSnapshotInfo and GetFileSnapshotList.
type SnapshotsReply struct {
	Reply
	TotalCount int // without Limit and Offset
	Snapshots  []Snapshot
}

// Snapshot is a volume's content as of a moment.
type Snapshot struct {
	UUID       string
	User       string // its owner: that of the volume
	File       string // path of the volume
	SeqNum     uint64 // counts up per volume
	Name       string
	Time       uint64 // of creation, microseconds since the epoch
	FileLength uint64 // bytes
	Status     SnapshotStatus
	Progress   int // percent: of the deletion while SnapshotDeleting, else 100

	Holds  []Hold `json:",omitempty"` // of those who need it
	MadeBy Maker  `json:",omitempty"`
}

// SnapshotStatus is the status of a Snapshot.
type SnapshotStatus int

const (
	SnapshotDone          SnapshotStatus = 0
	SnapshotPending       SnapshotStatus = 1
	SnapshotDeleting      SnapshotStatus = 2
	SnapshotErrorDeleting SnapshotStatus = 3
	SnapshotCanceling     SnapshotStatus = 4
	SnapshotError         SnapshotStatus = 5
)

// TasksReply answers GetCloneTasks and GetCloneTaskList.
type TasksReply struct {
	Reply
	TotalCount int // without Limit and Offset
	TaskInfos  []TaskInfo
}

// TaskInfo is the record of a clone or recover.
type TaskInfo struct {
	UUID       string
	User       string // who asked for it
	File       string // path of the volume that is made or recovered
	Src        string // UUID of a snapshot, or path of a volume
	TaskType   TaskType
	TaskStatus TaskStatus
	Time       uint64 // of creation, microseconds since the epoch
	IsLazy     bool
	FileType   SourceType // what Src is
	NextStep   int        // StepRecoverChunk or StepEnd
	Progress   int        // percent

	Undo string `json:",omitempty"` // name of the snapshot that has what a volume was before it was recovered
}

// TaskType is the type of a TaskInfo.
type TaskType int

const (
	TaskClone   TaskType = 0
	TaskRecover TaskType = 1
)

// TaskStatus is the status of a TaskInfo.
type TaskStatus int

const (
	TaskDone          TaskStatus = 0
	TaskCloning       TaskStatus = 1
	TaskRecovering    TaskStatus = 2
	TaskCleaning      TaskStatus = 3
	TaskErrorCleaning TaskStatus = 4
	TaskError         TaskStatus = 5
	TaskRetrying      TaskStatus = 6
	TaskMetaInstalled TaskStatus = 7 // a lazy clone, usable, not flattened
)

// The steps of a task, as the original service numbers them. Of the nine there are, these
// are what a task has before it here: the others take no time.
const (
	StepRecoverChunk = 4 // the volume is there, and still reads from its source
	StepEnd          = 8
)

// SourceType says what a clone was made of.
type SourceType int

const (
	FromVolume   SourceType = 0
	FromSnapshot SourceType = 1
)

// RefStatusReply answers GetCloneRefStatus.
type RefStatusReply struct {
	Reply
	RefStatus     RefStatus
	TotalCount    int
	CloneFileInfo []CloneFile // those to be checked
}

// RefStatus says whether anything depends on a volume.
type RefStatus int

const (
	Unreferenced RefStatus = 0
	Referenced   RefStatus = 1
	RefUnchecked RefStatus = 2 // if any of CloneFileInfo exists
)

// CloneFile is a clone that may depend on a volume.
type CloneFile struct {
	User  string
	File  string
	Inode uint64
}

// FamilyReply answers GetFamily. Family has the volumes that the one asked for reads from, the
// farthest first, that volume, and those that read from it, each behind its parent.
type FamilyReply struct {
	Reply
	Family []Relative
	More   bool // there are more clones than are told
}

// Relative is a volume, and the snapshot that it reads from. A snapshot without a Name was made
// for a clone of its volume.
type Relative struct {
	FileInfo
	Parent *Snapshot `json:",omitempty"`
}
