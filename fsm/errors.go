package fsm

import (
	"fmt"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

// Kind classifies why a command or query was rejected. Kinds are results of replicated commands, so
// new ones are appended and none is renumbered.
type Kind uint8

const (
	// InvalidArgument: a value is well-formed but unacceptable.
	InvalidArgument Kind = 1 + iota
	// NotExist: the volume, directory, snapshot, task, pool, chunkserver or
	// attachment does not exist.
	NotExist
	// NotOwner: the object belongs to another user.
	NotOwner
	// Exists: the name is in use, and not as the result of the same command.
	Exists
	// BadStatus: the object's state forbids the operation, and no more specific kind applies.
	BadStatus
	// Unsupported: the object or the metadata format does not support the operation.
	Unsupported
	// NameMismatch: the snapshot does not belong to the named volume.
	NameMismatch
	// InvalidSnapshot: the snapshot is being deleted, or is in error.
	InvalidSnapshot
	// CancelFinished: the snapshot to cancel is finished, or unknown.
	CancelFinished
	// SnapshotInUse: the snapshot has clones that read from it.
	SnapshotInUse
	// SnapshotLimit: the volume has the maximum number of snapshots.
	SnapshotLimit
	// UnderSnapshot: the volume has snapshots.
	UnderSnapshot
	// Occupied: the volume is attached or being flattened.
	Occupied
	// TaskRunning: the task is not finished.
	TaskRunning
	// Stale: the command was based on outdated state, such as a writer's token or a copyset's
	// epoch. The caller should read the state again and retry.
	Stale
	// Reserved: the volume is reserved for a disk, or the disk is waiting to replace another.
	Reserved
	// OverQuota: the operation would exceed the user's quota.
	OverQuota
	// Outdated: the request is so old that the state may have dropped the receipt of another copy of it. That copy
	// may have taken effect.
	Outdated
	// Used: an equal command has created the object, whose content may differ from that of a new one; see repeat.go.
	Used
	// Unverified: the metadata was restored, and the drives have not yet confirmed the volume's content. The caller
	// should wait, and retry.
	Unverified
	// Unaccepted: the metadata was restored, and an administrator has not accepted that yet. The caller should retry later.
	Unaccepted

	kindsEnd
)

// Kinds returns every Kind, so that tests can check that a table covers them all.
func Kinds() []Kind {
	var kinds []Kind
	for k := InvalidArgument; k < kindsEnd; k++ {
		kinds = append(kinds, k)
	}
	return kinds
}

// Error is the rejection of a command or query. The state is unchanged.
type Error struct {
	Kind   Kind
	Detail string // one sentence for the user that names the value and the fault

	replaced string // the path, if the command expected another volume there
	mustWait bool   // see MustWait

	unverified chunk.VolumeID // see UnverifiedVolume
}

func (e *Error) Error() string { return e.Detail }

func refuse(kind Kind, format string, args ...any) *Error {
	return &Error{Kind: kind, Detail: fmt.Sprintf(format, args...)}
}
